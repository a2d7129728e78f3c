# S3, Swift and the console in one container. See docs/guides/container.md.
services:
  ringstack:
    image: localhost/ringstack
    pull_policy: never
    environment:
      RINGSTACK_PROFILE: storage
      RINGSTACK_ADMIN_ACCESS_KEY: ${S3_ACCESS_KEY:-admin}
      RINGSTACK_ADMIN_SECRET_KEY: ${S3_SECRET_KEY:?generate one with openssl rand -hex 16}
      RINGSTACK_BUCKETS: uploads,backups:versioned
    ports:
      - 127.0.0.1:8080:8080 # S3 and Swift
      - 127.0.0.1:5000:5000 # The console
    volumes:
      - data:/var/lib/ringstack
    read_only: true
    tmpfs: /tmp
    cap_drop: [ALL]
    restart: unless-stopped
    stop_grace_period: 60s
    healthcheck:
      test: [CMD, ringstack, health]
      interval: 10s
      start_period: 60s

volumes:
  data:
