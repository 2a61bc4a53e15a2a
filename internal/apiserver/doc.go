// Package apiserver serves the Docker Engine API of a node on a unix socket, so that
// the docker CLI and moby's Go client work with ovnd as with dockerd.
//
// It answers like Docker for containers, images, volumes, networks, the swarm and the
// engine itself, with and without a version prefix such as /v1.50. Tasks and the processes
// of `ovnd run` are containers too, beside those that clients create. What a node does not
// have (plugins, checkpoints) is refused with status 501 and a message that says
// so; docs/guides/switch-from-docker.md lists them. Errors are Docker's: {"message": "…"}.
//
// ovnd's own calls lie under /ovnd/. Their bodies are in api/types, and the methods of
// api/client document them.
//
// The routes come in groups, such as [Server.DockerRoutes] and [FlowRoutes]. Each group takes its backends as
// arguments, and none of them is optional. node/api.go lists the groups of a member and of a guest.
// [Server.ChannelRoutes] lists the routes that a manager may call on another node.
//
// Moby's router serves the calls about the swarm; this package serves the rest. Package apicore has the HTTP server
// and the routes that exist on macOS and Windows too, package remote sends a manager's requests to other nodes, and
// package faults serves "ovnd fault".
//
// A process that can connect to the socket has full control of the node. So the socket has
// mode 0600 in a directory of mode 0700, and accepts only the node's own uid and root.
// Only a task that has mounted the socket read-only is limited: see readonly.go.
package apiserver
