"""The audit trail: who used which privilege, who was refused, and what befell the cluster."""
