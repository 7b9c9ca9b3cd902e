apiVersion: v2
name: bruit
description: "A message queue like NSQ without a lookup service: found by gossip, safe on two disks, tested in simulation"
# A release fills in the version from Cargo.toml.
version: 0.0.0
appVersion: 0.0.0
