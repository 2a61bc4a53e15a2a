// Package swarmkithooks has all places where ovnd reaches into SwarmKit, and into the raft, gRPC and write-ahead log that
// SwarmKit embeds. It reads unexported fields (manager.go, raft.go, grpc.go), assigns to global variables (globals.go,
// grpc.go), and links to one unexported variable (agent_unsafe.go). Package cluster has the logic that runs there.
//
// SwarmKit's node.Config has no option for any of this. Each place gives its reason, and has a test that fails when an
// update of a library makes the place wrong or needless.
//
// The libraries read their global variables without a lock. So call each function that assigns to them once, before
// SwarmKit runs. Importing the package changes nothing.
package swarmkithooks
