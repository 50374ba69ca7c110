apiVersion: v2
name: revoq
description: An MQTT broker cluster that cuts the sessions of revoked certificates at once
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.20.0-0"
