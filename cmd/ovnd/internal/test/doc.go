// Package test has the command test, which runs a command with a temporary swarm. It needs Linux.
package test
