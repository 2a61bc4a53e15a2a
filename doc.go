// Package ovnd is the map of this module, and has no code. The program is cmd/ovnd: Docker-Swarm-style
// overlay networks for people who have no root.
//
// # Layers
//
// A package imports only from its own layer and from those below. Within a layer, two directories of
// the root or of internal/ never import each other. TestLayers reads this table: a package belongs
// to the longest path that it is in.
//
//	commands       cmd, doctor, bench
//	node           node, ovnet, api, metrics, internal/guest, internal/diagnose
//	control plane  cluster, discovery, internal/control, internal/build, internal/guest/endpoint
//	tasks          sandbox, image, containerfs, plugin, task, internal/imagefs
//	packets        dataplane, netstack, nat, crypto, internal/stacklink, internal/policy/allowlist
//	model          api/types, options, docs, internal/model, internal/policy, internal/flow/flowlog
//	network        encap, addrpool, lab, internal/flow, internal/proxy, internal/udp, internal/packet
//	machine        packaging, internal/host, internal/disk, internal/proc
//	helpers        internal/wait, internal/text, internal/private, internal/testutil
//
// # Where to start reading
//
//	a packet from a task to the wire      dataplane/out.go
//	a packet from the wire to a task      dataplane/in.go
//	a name, and a connection to a VIP     discovery/resolver/lookup.go, dataplane/vip
//	a path through NAT                    nat/doc.go
//	a proxy's or a guest's connection     internal/guest/endpoint/dial.go, internal/guest/wire/doc.go
//	how a node starts and stops           node/run.go
//	how an image is built                 internal/build/doc.go
//	how a task starts                     node/workload/start.go
//
// docs/contributing/architecture.md tells each of these stories.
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
// # Other packages
//
// All other packages are parts of the program. Those outside internal/ were released that way, so
// their exported names keep working, but they are not designed for use elsewhere. The test helpers
// lab and crypto/swarmtest may change. A new package or exported name goes below internal/ unless
// it belongs to the list above; "make api" checks both rules.
package ovnd
