// Package compose runs Compose and Docker's CLI as they are, on a node: `ovnd compose`, and this program under the names
// docker and docker-compose. Unlike the commands of package docker they keep Docker's defaults and read its
// configuration file. If no node runs, they start a private one. Only `docker stack deploy` and `config` are ovnd's own.
//
// Compose builds images by running the CLI's plugin buildx. It finds this program under that name (see package builds).
//
// After the node was stopped or killed, the next command waits for up to 30 s. In that time the node completes the
// starts and stops that were interrupted, and starts the containers that have a restart policy.
package compose
