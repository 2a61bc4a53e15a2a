// Package allowlist limits a task to the hosts outside that its label ovnd.egress, or its option --egress, lists.
//
//	question ── resolver ── Guard.Permits, Guard.Answered ──┐
//	                                                        ├── the task's lookups, which also name its flows
//	SYN, datagram ── egress ── Table.Admit ── Pass ─────────┘
//	ClientHello ──── egress ── Pass.AdmitHello
//
//	guard.go    one task's list, and its DNS questions
//	table.go    the guards of a gateway, by the addresses of their tasks
//	pass.go     the decision about a connection
//	file.go     the lookups on disk, for the node's next process
//	journal.go  what a command's list lacks
//
// Package policy parses the list, and package access brings that of a service from the managers. Each task has a guard,
// also without a list: the flow log gets its questions and TLS names, and a later list applies to its open connections.
package allowlist
