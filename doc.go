// Package ovnd is the map of this module, and has no code. The program is cmd/ovnd: Docker-Swarm-style
// overlay networks for people who have no root.
//
// # The root
//
//	cmd        the commands, in the programs ovnd and ovnd-guest
//	dataplane  the switch: it forwards packets between TUN devices and the underlay
//	encap      VXLAN, and the packets in it
//	crypto     the sessions that seal packets
//	netstack   gVisor's TCP/IP: VIPs, the load balancer, published ports and the gateway
//	discovery  gossip and DNS
//	bench      the benchmark harness
//	node       one node: it connects all parts, and runs networks, tasks and containers
//	ovnet      a guest inside another program
//	api        the client and the types of ovnd's own API calls
//
// # Layers
//
// A package imports only from its own layer and from those below, and never in a cycle. TestLayers reads this
// table: a package belongs to the longest path that it is in.
//
//	commands       cmd, bench, internal/diagnose/doctor
//	node           node, ovnet, api/client, internal/apiserver, internal/metrics, internal/guest, internal/diagnose
//	control plane  discovery, internal/cluster, internal/build, internal/policy/access, internal/guest/endpoint, internal/apiserver/apicore, internal/proc/limits
//	tasks          internal/sandbox, internal/image, internal/netplugin
//	packets        dataplane, netstack, crypto, internal/nattraversal, internal/policy/allowlist
//	model          api/types, docs, internal/model, internal/model/directory, internal/label, internal/policy, internal/flow/flowlog
//	network        encap, dataplane/drops, internal/lab, internal/flow, internal/tcp, internal/udp, internal/packet
//	machine        packaging, internal/host, internal/disk, internal/proc
//	helpers        internal/backoff, internal/wakeup, internal/text, internal/unexported, internal/testutil
//
// # Where a change goes
//
//	a command or its flags    cmd/ovnd/internal, cmd/ovnd/root.go
//	an option of "ovnd up"    cmd/ovnd/internal/startup/nodeflags.go, node/config/config.go
//	a label                   internal/label/table.go
//	a check of services       internal/cluster/spec
//	an option of networks     internal/model/directory/options.go
//	the choice of a backend   internal/policy/balance
//	a DNS answer              discovery/resolver/lookup.go
//	a field in gossip         discovery/records/records.proto
//	a drop reason             dataplane/ledger.go, dataplane/drops/help.go
//	a health warning          api/types/health.go, node/internal/overlay/health.go
//	a route of the API        node/api.go, internal/apiserver, api/types, api/client
//	a step of a node's start  node/steps.go, node/run.go
//	a state of a task         node/internal/workload/state.go
//	a step of a build         internal/build
//	a volume's node or move   internal/cluster/volumes
//	a path through NAT        internal/nattraversal
//	a file of the state       internal/disk/statedir/layout.go
//
// docs/contributing/architecture.md follows a packet, a connection and a container through the code.
//
// # What stays
//
// Other programs may import ovnet, api/client, api/types, node, encap, crypto, crypto/aead and bench/report. These
// keep their paths, and the names that the manual, their package comments and their examples show. All of ovnet stays.
// TestManualOfRelease in cmd/ovnd checks that. All other names and packages change freely.
package ovnd
