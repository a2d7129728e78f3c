#!/usr/bin/env bash
# Run gophercloud's acceptance tests against a test cloud. See docs/guides/testing.md.
# Run this in gophercloud's source directory, with the cloud's variables. Arguments go to `go test`.
set -euo pipefail
id_of() { openstack "$@" -f value -c id; }

# One test expects a user without S3 keys, and one sets a port attribute that is for services.
openstack ec2 credentials delete "$AWS_ACCESS_KEY_ID"
openstack role add --user admin --project admin service

set -a
OS_LIVE_MIGRATE=1
OS_FLAVOR_ID="$(id_of flavor create acceptance --ram 512 --disk 10 --ephemeral 10)"
OS_FLAVOR_ID_RESIZE="$(id_of flavor create resized --ram 512 --disk 11 --ephemeral 10)"
OS_IMAGE_ID="$(id_of image show guest)"
OS_NETWORK_ID="$(id_of network show private)"
OS_SUBNET_ID="$(id_of subnet show private-subnet)"
OS_EXTGW_ID="$(id_of network show public)"
OS_IMAGE_NAME=guest OS_NETWORK_NAME=private OS_POOL_NAME=public OS_DOMAIN_ID=default OS_BRANCH=master

go test -tags "fixtures acceptance" -vet off -count 1 -p 1 -timeout 30m "$@" \
    ./internal/acceptance/openstack/{identity/v3,image,blockstorage/v3,compute,networking,objectstorage}/...
