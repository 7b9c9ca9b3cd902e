apiVersion: v2
name: bruit
description: A message queue mesh that speaks NSQ
# A release fills in the version from Cargo.toml.
version: 0.0.0
appVersion: 0.0.0
