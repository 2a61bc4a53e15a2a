// Package containers stores the containers that clients of Docker's API create. A container has
// a configuration, files and a log. Each start converts it to a request (request.go) for a task
// of package workload, which runs it like a service's task. This package adds what lies between
// the runs: names, restart policies, attached clients and copies of files.
//
// state.go has a container's states.
package containers
