apiVersion: v2
name: tombolo-brokers
description: Installs and upgrades the brokers of a Tombolo clusterset, and applies its settings.
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.33.0-0"
