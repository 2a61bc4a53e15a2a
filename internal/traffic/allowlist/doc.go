// Package allowlist limits a task to the hosts outside that its label ovnd.egress, or its option --egress, lists.
//
//	question ── resolver ── Guard.Permits, Guard.Answered ──┐
//	                                                        ├── the task's lookups, which also name its flows
//	SYN, datagram ── egress ── Table.Admit ── Pass ─────────┘
//	ClientHello ──── egress ── Pass.AdmitHello
//
//	guard.go    one task's list, and its DNS questions
//	decide.go   the decisions, which are the same for an audit
//	table.go    the guards of a gateway, by the addresses of their tasks
//	pass.go     a connection, from its first packet to its end
//	file.go     the lookups on disk, for the node's next process
//	journal.go  what a task's list has lacked
//	check.go    the questions and the result of "ovnd check"
//
// Package policy parses the list, and package access brings that of a service from the managers. Each task has a guard,
// also without a list: the flow log gets what a list would need, and a later list applies to its lookups and open
// connections.
package allowlist
