# Adds scheduled backups to docker-compose.yml:
#
#   docker compose -f docker-compose.yml -f deploy/backups.yml up -d --build
#   docker compose exec n1 flotilla status
#
# All nodes share the volume `backups`, because any of them may take a backup. It is on the same
# machine as the data, and `down --volumes` deletes it. For data that matters, use S3: set
# FLOTILLA_BACKUP_TARGET=s3://bucket/path and the AWS variables below. See docs/backup.md.

x-backups: &backups
  environment:
    FLOTILLA_BACKUP_TARGET: ${FLOTILLA_BACKUP_TARGET:-/var/backups/flotilla}
    FLOTILLA_BACKUP_INTERVAL: ${FLOTILLA_BACKUP_INTERVAL:-6h}
    FLOTILLA_BACKUP_KEEP: ${FLOTILLA_BACKUP_KEEP:-28}
    # Passed on only if they are set.
    AWS_ACCESS_KEY_ID:
    AWS_SECRET_ACCESS_KEY:
    AWS_REGION:
    AWS_ENDPOINT_URL:
  volumes: ["backups:/var/backups/flotilla"]

services:
  n1: *backups
  n2: *backups
  n3: *backups
  n4: *backups
  n5: *backups

volumes:
  backups: {}
