apiVersion: v2
name: oncegate
description: An idempotency cluster with stateless gateways
type: application
version: 0.14.0
appVersion: "0.14.0"
