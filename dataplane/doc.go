// Package dataplane is the switch of a node. It forwards IP packets between the
// ports of overlay networks and the underlay. A port is the TUN device of a sandbox
// or a network stack in this process; behind the underlay are other nodes and VTEPs
// outside the cluster.
//
//	sw, err := dataplane.New(dataplane.Config{Underlay: netip.MustParseAddrPort("192.0.2.1:4789")})
//	go sw.Run(ctx)
//	sw.SetNetwork(snapshot)       // from package discovery, for every change
//	port, err := sw.AddPort(dataplane.PortConfig{NetworkID: snapshot.ID, Queues: files, …})
//
// # Packet paths
//
//	outbound (out.go):  sandbox → TUN → checks → NAT → faults → rules → route → encapsulate → batch → seal → underlay
//	                                                                     └──→ TUN of a local port
//	inbound (in.go):    underlay → open → checks → join → rules → TUN → sandbox
//	stacks:             stack → Inject → checks → …        … → Deliver → stack
//
// A worker is a goroutine that forwards in both directions (worker.go). It waits
// for its TUN queues and one socket at once, and handles each packet to the end,
// without an allocation. Looking up a packet's destination takes no lock. The flow log
// and a port with rules take a lock for each super-packet, the replay window for each
// run, and a socket for each send while it has send queues.
//
// A worker spends its life in system calls, so it has a thread of its own in effect
// (package sched). For answers, and while bulk data keeps it busy, it polls instead of sleeping, if
// a CPU is free (package busypoll, exchange.go). For as long as possible a packet is a super-packet,
// which stands for many wire packets (package pkt).
//
// With io_uring one system call reads four super-packets of a bulk flow and another
// sends them, so the woken receiver interrupts the sender only once. Small packets of
// several flows share a send if size and destination are equal. Of several
// acknowledgments that arrive together only the last is delivered.
//
// A flow has one queue, one socket and one worker, so it keeps its order. The kernel
// moves a flow to the worker that receives its first answer; earlier datagrams may then
// be overtaken once. Packets queue in the socket's receive buffer, which aqm.go manages,
// and in TUN queues, where sparse flows pass bulk flows (backlog.go). A worker never waits
// for a full line: its datagrams wait in a queue of their destination (package sendq).
//
// A stack port (stackport.go) belongs to a network stack in this process, which has
// the services' VIPs or is the hub of a star network. The stack's goroutines
// forward their own packets; workers deliver to it.
//
// On a bridge network containers may route and take addresses (bridge.go). Its gateway leads to
// the star network, by NAT (masquerade.go).
//
// # Tables
//
// Workers look everything up in one immutable table (table.go) behind an atomic
// pointer, compiled from the directory's snapshots and the ports (compile.go). A
// writer builds the next table and swaps it in. Before it frees something that a
// worker may still use, it waits until every worker has finished its batch
// (epoch.go).
//
// Addresses behind VTEPs outside the cluster are not in the directory. They are
// learned, in tables of limited size (neighbour.go).
//
// # Ledger
//
// Every wire packet is accounted for once (ledger.go):
//
//	port in + wire in + originated = port out + wire out + consumed + Σ drops + held
//
// # Cost
//
// One plain TCP flow on the benchmark's link "wire" spends its CPU time as follows, without polling (perf record -a,
// two cores). Work that kernel VXLAN does too takes 43 %: TCP 21 %, GRO 14 %, and segmentation and the link 8 %. Four
// copies take 28 %, because TUN devices and UDP sockets pass data only by copying. Entering and leaving system calls
// takes 10 %, ovnd's own code 10 %, and waking up and the rest 9 %. AES-256-GCM adds 0.16 s for each GB, because both
// ends run the cipher at 12.8 GB/s.
//
// A request and its answer take six system calls and two wake-ups on each node. UDP datagrams of mixed sizes, from 48
// to 80 bytes, take 1.3 × the CPU time of datagrams that all have 64 bytes, on a plain network with buffers of 208 KiB
// (--test udp --sizes 64,48-80, 6 rounds).
package dataplane
