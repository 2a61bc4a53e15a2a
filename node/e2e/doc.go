// Package e2e runs real ovnd processes as a user without capabilities, and uses them by the command line.
//
// A file's name begins with its subject:
//
//	harness    nodes, swarms, agents and load that the other tests share
//	node       a node's start, restart, sockets and limits
//	swarm      managers, members, keys, outages, backups, and Docker's nodes
//	upgrade    earlier releases and their stored data
//	cli        errors, and the commands that observe a node
//	network    overlays, bridges, encryption, multicast and faults
//	nat        nodes behind NAT and firewalls
//	dns        names
//	balance    VIPs, published ports and draining
//	outside    the gateway, IPv6 and proxies
//	traffic    TCP streams and UDP flows on every way
//	rules      network policy and egress allowlists
//	service    the lives of tasks, and their logs
//	stack      stacks and Compose
//	container  Docker's containers, and their users
//	image      images, registries and builds
//	volume     volumes, pins and moves
//	guest      guests and ovnet
//	sidecar    sidecars
//	ci         ovnd test, and CI jobs
//	manual     the manual's commands and timings
//
// The subjects are one package, so that they share one build of the program and one limit on parallel tests.
package e2e
