// Package workload runs the tasks of a node. A task is one run of a command in a sandbox. All
// tasks go through the same steps, whether the swarm ([Services]), a container of Docker's
// clients or `ovnd run` owns them:
//
//	prepare.go  [Runner.Prepare]: image (command.go), ports (ports.go), addresses (attach.go)
//	slots.go    a service's task with volumes waits until its predecessor has ended
//	start.go    [Task.Start]: the init connects its devices (endpoints.go), the command runs
//	health.go   the health check, which a service's traffic waits for
//	stop.go     [Task.Stop]: drain, stop signal, SIGKILL
//	remove.go   the task leaves its networks; [Task.Remove]
//	restore.go  [Runner.Join] takes over the tasks that survived the node's last run
//
// state.go has the table of the states between these steps. A restored task replays its record through that table.
//
// A [Task] consists of parts. None of them has a pointer to the Task:
//
//	taskinfo.go       who the task is; every part knows that
//	processes.go      its init and command
//	network.go        its interfaces, endpoints and resolver
//	namespace.go      its sockets, flows and allowed hosts
//	ports.go          its ports of the machine; ports_clients.go has the way from there to the task
//	mounts.go         its volumes
//	health.go         the results of its health check
//	pause.go          its pause
//
// Draining begins one second after the manager orders a stop, or at once on a drained node. The node waits for the
// others to confirm, or 3 s for a silent one, and drains about 25 tasks a second on each network. It then waits up to
// 5 s until the task has accepted its pending connections, and each new connection has had a second to send its
// request.
//
// These changes reset a container's TCP connections: "network connect", for outside hosts in the new subnet; "network
// disconnect" and "up --no-ipv6", for the lost addresses; and a move of the default route, for the IPv6 address, which
// changes with the route, and on an overlay for all connections with the outside. An idle connection gets no reset if
// its peer exits while the node is down and the node stays down for four more seconds, or if it belongs to a container
// with --network container:NAME, and NAME ends.
package workload
