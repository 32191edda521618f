"""``gorilla cluster`` and ``gorilla doctor``: inspect, diagnose and reconfigure a cluster."""
