// Package spec checks and converts what a service asks for. It has no state and no
// goroutines.
//
// On a manager, [Manager.Service] turns a client's request into SwarmKit's spec, or
// into one error that lists all problems:
//
//	swarm.go         one view of the swarm for the request
//	service.go       the steps, and the service's networks
//	image.go         what the image's name means
//	taskcheck.go     options of a task that ovnd does not support
//	servicecheck.go  values that no node can accept
//	nodecheck.go, ports.go, encrypted.go  what this swarm's nodes cannot do
//	limits.go, fallbackports.go, nodes.go warnings
//
// On the node that gets a task, [TaskFromAPI] checks the task's options, because a
// Docker manager may have accepted them, and converts it to a [model.Task].
package spec
