// Package flowlog is a node's flow log: who talked to whom, how often and how much. It has no payload.
//
//	packets → meter ─┐
//	sockets → Conn ──┼→ Log → a file for each minute, later for each hour
//	DNS questions ───┘
//
//	edge.go     the fields of a row
//	decision.go the allowed hosts that a row needs, and those that the list lacks
//	meter*.go   the counting of a port's packets
//	naming_*.go the names of the two ends of a flow
//	log.go      the counts in memory
//	conn.go     connections that do not pass the switch
//	summary.go  sums, and the limits that keep scans and floods small
//	store.go    the files, their compaction and expiry
//	age.go      the age of a file, even if the clock has jumped
//	format.go   the contents of a file
//	query.go    reading
//
// A connection is counted at its client's node, as the client sees it: once, whichever path it takes and however many
// backends are tried. If it crosses nodes, the server's node counts it too, and marks it with its [Edge.Origin]. A
// query uses that copy if the client's node does not answer.
//
// On a full disk the node keeps up to 131,072 rows in memory, and has a health warning. If a file is damaged, only its
// minute or hour is lost, and flows says so.
//
// In a minute or hour the log has, for each verdict, up to 64 ports between two ends, 1,024 outside clients of a
// server's port, and 128 outside hosts of a client (512 with "ok"). Further connections are summed up in a row with
// "*". A node has up to 65,536 rows in that time, and 100,000 in an answer. Above 512 MiB the log keeps a resolution of
// one hour.
package flowlog
