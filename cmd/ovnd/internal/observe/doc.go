// Package observe has the commands that watch or disturb a node's traffic: capture, flows, ui and fault.
//
// "flows --suggest" gives a client with changing ports a range. That takes five ports close together, or three from
// 16384 upwards. The range is slightly wider than the ports seen, but excludes the ports that other clients use.
//
// A container gets its allowlist in a comment, if it belongs to Compose, if --from selects it, or if its audit has
// reported a flow.
package observe
