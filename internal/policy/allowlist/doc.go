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
//	journal.go  the entries that a task needed, and its list lacked
//	check.go    the questions and the result of "ovnd check"
//
// Package policy parses the list, and package access fetches a service's list from the managers. Each task has a guard,
// even without a list. So the flow log shows which entries a list would need, and a list that is added later applies to
// the task's earlier lookups and open connections.
//
// For each task the node remembers 16,384 pairs of a name and an address, and then evicts the least recently used pair.
// It also keeps only the newest 1,024 addresses of one name, and the newest 64 names of one address. After an eviction,
// open connections stay, but the task has to look the name up again before it opens another. The node keeps the lookups
// of every task in its state directory until the task ends.
//
// With the search domain corp.example and the entry github.com, a query for github.com.corp.example gets NXDOMAIN, but
// is not reported as denied.
package allowlist
