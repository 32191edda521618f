"""What a notifier reports about the cluster itself, apart from the jobs."""
