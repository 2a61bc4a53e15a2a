// Package stack deploys the stacks of package stackfile, for `stack deploy` and `ovnd test`, and reads their logs.
//
// [Deploy] has three steps:
//
//  1. It plans (plan.go): it compares the stack with the swarm, and lets the manager check all of it. An error up to
//     here has changed nothing.
//  2. It creates the networks, secrets and configs.
//  3. One loop (wait.go) reads the stack's tasks, judges each service by them (package rollout), and creates or updates
//     the services whose dependencies have reached their conditions.
//
// The start order is the client's: the swarm stores none, and restarts tasks in any order.
package stack
