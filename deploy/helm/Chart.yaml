apiVersion: v2
name: gorilla
description: A distributed lock service
version: 0.1.0
kubeVersion: ">=1.30.0-0"
