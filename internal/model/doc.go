// Package model has the types that the control plane, the API, the node and the sandboxes share:
// tasks, containers, networks, attachments, exit statuses, events and the specification of a sandbox.
//
// It imports neither SwarmKit, the API's server nor anything that starts processes.
package model
