"""The same small program in each language, on Gorilla and on etcd: ``make bench-programs``."""
