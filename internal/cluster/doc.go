// Package cluster is the control plane of an ovnd node: SwarmKit, which Docker uses
// too, embedded.
//
// A [Cluster] runs one SwarmKit node: an agent, and on a manager raft, the CA, join
// tokens, address allocation and key rotation. It implements the backend of moby's
// swarm routes, manages services and networks, and attaches this node's sandboxes
// to networks:
//
//	c, err := cluster.New(cluster.Config{StateDir: dir, ControlSocket: socket}, host, hooks, tasks, finder, copier)
//	if err != nil {
//		return err
//	}
//	go func() { errs <- c.Run(ctx) }() // starts a swarm, or restarts from dir
//	<-c.Ready()
//	id, warning, err := c.CreateNetwork(ctx, network.CreateRequest{Name: "web"})
//
//	 Hooks, TaskRunner, Host (implemented by package node)
//	          ^ keys, load-balancer addresses, attachments; tasks
//	          |
//	executor ---- agent ----- dispatcher of a manager, TCP 2377
//	          \
//	           Cluster --- control API of the local manager, unix socket
//
// The swarm's decisions reach the node through [Hooks] and [TaskRunner], and the
// Cluster asks its [Host] about the machine. The node requests and releases addresses with
// [Cluster.AttachNetwork] and [Cluster.DetachNetwork]. The package does not know
// packets, gossip or processes.
//
// # Life of a task
//
// A manager checks a service (package spec), makes tasks of it, allocates their
// addresses (addresses.go) and assigns each to a node. There the executor translates
// it to a [model.Task], and a controller (controller.go) runs it through the TaskRunner. Its
// output returns through a manager's log broker (logs.go). Package volumes
// keeps a task on the node that has its volumes.
//
// SwarmKit and libnetwork keep process-wide state (the VXLAN port, logrus,
// grpclog, the Prometheus registry), so a process runs one Cluster. Importing the
// package changes none of it. The first [New] replaces gRPC's default resolver and
// logger, among others, and gRPC has no lock for them: call it before other
// goroutines use gRPC.
//
// # Where it departs from SwarmKit
//
// These files give their reasons: heartbeat.go, authority.go, raftlog.go, raftstart.go, raftmembers.go,
// keyfiles.go, autolock_change.go, addresses.go,
// fixedaddrs.go, slots.go, keys.go, streams.go, forwarding.go, leases.go, failover.go, raftbulk.go, resolver.go,
// session_retry.go, resume.go and globals.go. Package swarmkithooks has all places that reach into SwarmKit.
// The heartbeat of several nodes is 6 s, not 5 s,
// so a node that is back within ten seconds keeps its tasks. As in Docker, a node that has left
// its swarm stays outside after an upgrade or a reboot.
//
// # Goroutines
//
// [Cluster.Run] owns all of them. One supervises the SwarmKit node and restarts it
// with exponential backoff after a failure, and one releases addresses until a manager has
// confirmed it. Others watch the machine's network, the node's certificate and the state that
// the hooks report, or do a manager's work in the background (reaper.go, heartbeat.go, moved.go,
// volumes.go). SwarmKit ends its own goroutines when its node stops. Those of failover.go and raftbulk.go end with raft.
//
// # Addresses at boot
//
// A manager that boots with Wi-Fi before Ethernet takes the Wi-Fi's address. It returns to the old address when that is
// back, unless another node has connected meanwhile.
package cluster
