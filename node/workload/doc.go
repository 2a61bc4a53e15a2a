// Package workload runs the tasks of a node. A task is one run of a command in a sandbox. All
// tasks go through the same steps, whether the swarm ([Services]), a container of Docker's
// clients or `ovnd run` owns them:
//
//	prepare.go  [Runner.Prepare]: image (command.go), ports (ports.go), addresses (attach.go)
//	start.go    [Task.Start]: the init connects its devices (endpoints.go), the command runs
//	health.go   the health check, which a service's traffic waits for
//	stop.go     [Task.Stop]: drain, stop signal, SIGKILL
//	remove.go   the task leaves its networks; [Task.Remove]
//	restore.go  [Runner.Join] takes over the tasks that survived the node's last run
//
// state.go has the states between these steps.
package workload
