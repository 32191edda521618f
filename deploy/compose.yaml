# A PostgreSQL for the snapshots: docker compose -f deploy/compose.yaml up -d
#                             or: podman compose -f deploy/compose.yaml up -d
# Then add to .env: GORILLA_DATABASE_URL=postgresql://gorilla:change-me@127.0.0.1:5432/gorilla
services:
  postgres:
    image: docker.io/library/postgres:18
    environment:
      POSTGRES_USER: gorilla
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:-change-me}
      POSTGRES_DB: gorilla
    ports:
      - "127.0.0.1:5432:5432"
    volumes:
      - postgres:/var/lib/postgresql
    healthcheck:
      # Over TCP: the temporary server that creates the database listens only on a socket.
      test: ["CMD-SHELL", "pg_isready -h 127.0.0.1 -U gorilla"]
      interval: 2s
      timeout: 2s
      retries: 30
    restart: unless-stopped

volumes:
  postgres:
