# One node on this host. Put BRUIT_VERSION, BRUIT_JOIN and BRUIT_CLUSTER_SECRET into a file called .env beside this one.
# The node serves programs on this host. BRUIT_TRUST there names the networks of other clients, such as 10.0.0.0/24.
services:
  bruit:
    image: bruit:${BRUIT_VERSION:?}
    environment: [BRUIT_JOIN, BRUIT_CLUSTER_SECRET, BRUIT_TRUST]
    network_mode: host
    # A node that has retired is started again, and idles outside the mesh.
    restart: unless-stopped
    # The node passes on its last copies before it ends. Keep this above its --stop-timeout: Docker's default is 10 s.
    stop_grace_period: 90s
    read_only: true
    cap_drop: [ALL]
    volumes: [data:/data]
volumes:
  data:
