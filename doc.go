// Package ovnd is the map of this module, and has no code. The program is cmd/ovnd: Docker-Swarm-style
// overlay networks for people who have no root.
//
// # Layers
//
// Imports point down, also between the directories of the root and of internal/. docs/imports.txt has
// every permitted import, and tests hold both.
//
//	commands       cmd/ovnd with a package for each group of commands, cmd/ovnd/ovnd-guest, doctor, bench
//	node           node, which starts and connects its parts: node/overlay, node/workload, …
//	guests         ovnet, internal/guest: the client, its daemon, the manager's gateway, their wire
//	endpoint       internal/endpoint: dial, listen, resolve, ping and expose without an interface
//	control plane  cluster (SwarmKit), discovery (NetworkDB, DNS), api (Docker's API), internal/control
//	tasks          sandbox, image, containerfs, plugin, internal/build, internal/imagefs (layers and archives)
//	packets        dataplane, netstack and internal/stacklink (gVisor), nat, crypto
//	policy         internal/traffic: allowlists, faults and the flow log
//	model          api/types, internal/model, internal/model/directory (the snapshots)
//	protocols      encap, internal/packet: connection tracking, the packet filter, IGMP
//	helpers        internal/disk, internal/netutil, internal/util
//
// # Where to start reading
//
//	a packet from a task to the wire      dataplane/out.go
//	a packet from the wire to a task      dataplane/in.go
//	a name, and a connection to a VIP     discovery/resolver/lookup.go, dataplane/vip
//	a path through NAT                    nat/doc.go
//	a proxy's or a guest's connection     internal/endpoint/dial.go, internal/guest/wire/doc.go
//	how a node starts and stops           node/run.go
//	how an image is built                 internal/build/doc.go
//	how a task starts                     node/workload/start.go
//
// docs/architecture.md tells each of these stories.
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
//     format of docs/protocol.md.
//   - [github.com/ovnd/ovnd/bench/report] reads the results of ovnd bench.
//
// # Other packages
//
// All other packages are parts of the program. Those outside internal/ were released that way, so
// their exported names keep working, but they are not designed for use elsewhere. The test helpers
// lab and crypto/swarmtest may change. A new package or exported name goes below internal/ unless
// it belongs to the list above; "make api" checks both rules.
package ovnd
