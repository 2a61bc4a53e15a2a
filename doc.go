// Package ovnd is the map of this module, and has no code. The program is cmd/ovnd: Docker-Swarm-style
// overlay networks for people who have no root.
//
// # Layers
//
// A package imports only from its own layer and from those below. Within a layer, two directories of
// the root or of internal/ never import each other. TestLayers reads this table: a package belongs
// to the longest path that it is in.
//
//	commands       cmd, bench, internal/diagnose/doctor
//	node           node, ovnet, api/client, internal/apiserver, internal/metrics, internal/guest, internal/diagnose
//	control plane  discovery, internal/cluster, internal/build, internal/policy/access, internal/guest/endpoint, internal/apiserver/apicore, internal/proc/limits
//	tasks          internal/sandbox, internal/image, internal/netplugin
//	packets        dataplane, netstack, crypto, internal/nattraversal, internal/policy/allowlist
//	model          api/types, docs, internal/model, internal/policy, internal/flow/flowlog
//	network        encap, dataplane/drops, internal/lab, internal/flow, internal/tcp, internal/udp, internal/packet
//	machine        packaging, internal/host, internal/disk, internal/proc
//	helpers        internal/backoff, internal/wakeup, internal/text, internal/unexported, internal/testutil
//
// # Where to start reading
//
//	a packet from a task to the wire      dataplane/out.go
//	a packet from the wire to a task      dataplane/in.go
//	a name, and a connection to a VIP     discovery/resolver/lookup.go, dataplane/vip
//	a path through NAT                    internal/nattraversal/doc.go
//	a proxy's or a guest's connection     internal/guest/endpoint/dial.go, internal/guest/wire/doc.go
//	how a node starts and stops           node/run.go
//	how an image is built                 internal/build/doc.go
//	where a task's volumes keep it        internal/cluster/volumes/doc.go
//	how a task starts                     node/internal/workload/start.go
//
// docs/contributing/architecture.md tells each of these stories.
//
// # Where a change goes
//
//	an option of "ovnd up"      cmd/ovnd/internal/startup/nodeflags.go, cmd/ovnd/internal/lifecycle/up_flags_linux.go, node/config/config.go
//	a command                   cmd/ovnd/internal, cmd/ovnd/root.go, cmd/ovnd/internal/entry/root.go
//	a label                     internal/model/labelcheck.go, internal/cluster/spec
//	a value of ovnd.balance     internal/model/directory/balance.go, internal/policy/balance
//	an option of networks       internal/model/directory/options.go
//	a health warning            api/types/health.go, node/internal/overlay/health.go, node/limits.go
//	a drop reason               dataplane/ledger.go, dataplane/drops/help.go
//	a route of the API          internal/apiserver/ovnd.go, api/types, api/client
//	a field in gossip           discovery/records/records.proto
//	a file of the state         internal/disk/statedir/layout.go, internal/disk/jsonfile
//
// The first path of a row declares the thing, and the others use it.
//
// # What is in internal/
//
//	model     types that all parts share; model/directory is a node's view of its networks
//	policy    rules, allowlists, faults, and the choice of a backend
//	flow      connection tracking, NAT, the firewall and the flow log
//	udp       batches, GSO, send queues, and the relaying of UDP flows
//	proxy     accepting, dialling, splicing and handing over TCP connections
//	packet    drop reasons, IPv6 addresses of the gateway, key lifetimes, and emulated lines
//	stacklink the link and the TCP options of all gVisor stacks
//	guest     guests, sidecars, their gateway on managers, and programs without an interface
//	control   the feed of rules, the managers' channel, backups, and the API's HTTP server
//	diagnose  the steps of "ovnd check"
//	build     builds from Dockerfiles; imagefs has the layers, owners and archives of images
//	proc      other processes, and this process's budget of memory and descriptors
//	host      the machine's addresses, routes, sockets and HTTP proxies
//	disk      durable files, and the layout of the state directory
//
// # Packages for other programs
//
//   - [github.com/ovnd/ovnd/ovnet] dials and listens on a swarm's networks, as a guest inside the
//     caller's process, on Linux, macOS and Windows.
//   - [github.com/ovnd/ovnd/api/client] and [github.com/ovnd/ovnd/api/types] talk to a running node.
//     Docker's own client does everything else.
//   - [github.com/ovnd/ovnd/node] runs a node in the caller's process, one at a time.
//   - [github.com/ovnd/ovnd/encap] reads and writes VXLAN and the packets in it.
//   - [github.com/ovnd/ovnd/crypto] and [github.com/ovnd/ovnd/crypto/aead] implement the sealed wire
//     format of docs/contributing/protocol.md.
//   - [github.com/ovnd/ovnd/bench/report] reads the results of ovnd bench.
//
// # What stays
//
// A program that follows the user manual of 0.12 keeps working. So these packages keep their paths,
// all of ovnet stays, and of the others the names that the manual, their package comments and their
// examples show. TestManualOfRelease in cmd/ovnd checks that.
//
// All other names and packages are parts of the program, and change freely. A new package goes
// below internal/ unless it is meant for other programs.
package ovnd
