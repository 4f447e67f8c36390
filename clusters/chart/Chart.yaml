apiVersion: v2
name: tombolo
description: Joins a cluster to a Tombolo clusterset. Agent, gateway and DNS server.
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.33.0-0"
