package types

// Levels of a [Warning].
const (
	// LevelError means that the node cannot do its job.
	LevelError = "error"
	// LevelWarning means that something is slower, or a part does not work.
	LevelWarning = "warning"
)

// Codes of a [Warning]. docs/reference/health.md describes them.
const (
	WarnNoNetwork          = "no-network"
	WarnNoAddress          = "no-address"
	WarnNoManager          = "no-manager"
	WarnCertificate        = "certificate"
	WarnNoLeader           = "no-leader"
	WarnBadLink            = "bad-link"
	WarnNoPeers            = "no-peers"
	WarnProxyPassword      = "proxy-password"
	WarnDuplicate          = "duplicate-identity"
	WarnNoRelay            = "no-relay"
	WarnDataBlocked        = "data-port-blocked"
	WarnVXLANBlocked       = "vxlan-blocked"
	WarnVXLANDevice        = "vxlan-device"
	WarnVXLANSender        = "vxlan-sender"
	WarnGossipBlocked      = "gossip-port-blocked"
	WarnPeerUnreachable    = "peer-unreachable"
	WarnRelayDrops         = "relay-drops"
	WarnSubnetOverlap      = "subnet-overlap"
	WarnPortNotOpen        = "port-not-open"
	WarnClearText          = "clear-text"
	WarnNoKeys             = "no-keys"
	WarnKeysWaiting        = "keys-waiting"
	WarnOldManager         = "old-manager"
	WarnSharedNode         = "shared-node"
	WarnOldNode            = "old-node"
	WarnUnlockKey          = "unlock-key"
	WarnRemoved            = "removed"
	WarnAccessEnded        = "access-ended"
	WarnTokenFile          = "token-file"
	WarnNoRoom             = "no-room"
	WarnForward            = "forward-fails"
	WarnNoMulticast        = "no-multicast"
	WarnFlowLog            = "flow-log"
	WarnRulesOutdated      = "rules-outdated"
	WarnRuleUnmatched      = "rule-unmatched"
	WarnRulesNotEnforced   = "rules-not-enforced"
	WarnDescriptors        = "descriptors-short"
	WarnMemory             = "memory-short"
	WarnDiskFull           = "disk-full"
	WarnDiskFailed         = "disk-failed"
	WarnDamagedFile        = "damaged-file"
	WarnVolumeOptions      = "volume-options"
	WarnStandIn            = "stand-in-address"
	WarnClientAddress      = "client-address"
	WarnUnsupportedTraffic = "unsupported-traffic"
)

// A Warning is something that is wrong with a node now.
type Warning struct {
	// Code names the kind of fault, for programs. Several warnings may have the same one.
	Code  string `json:"Code"`
	Level string `json:"Level"`
	// Cause and Remedy are one line each, for people.
	Cause  string `json:"Cause"`
	Remedy string `json:"Remedy"`
}

// String returns cause and remedy in one line.
func (w Warning) String() string { return w.Cause + ". " + w.Remedy + "." }

// Limits tells how much a node's process uses of what can run out.
type Limits struct {
	// Descriptors is the number of open files, and MaxDescriptors their limit.
	Descriptors    int `json:"Descriptors"`
	MaxDescriptors int `json:"MaxDescriptors"`
	// Memory is the number of bytes in use. From MaxMemory on the node refuses connections.
	Memory    uint64 `json:"Memory"`
	MaxMemory uint64 `json:"MaxMemory"`
	// Buffers is the number of bytes that are held or reserved for the data of connections.
	Buffers uint64 `json:"Buffers"`
	// Throttled counts the bytes that have passed a buffer which the node kept small to save memory. That can slow
	// a transfer. Bytes count once for each such buffer on their way.
	Throttled uint64 `json:"Throttled"`
	// Refused counts what the node has refused for lack of either, by use: published, proxy, egress, metrics,
	// dns, swarm, task, api. Uses without any are absent.
	Refused map[string]uint64 `json:"Refused"`
}

// RelayState counts the packets that a node sends, receives and forwards over TLS, and lists its
// connections to relays.
type RelayState struct {
	// Via names the relays to which the node is connected.
	Via []string `json:"Via"`
	// Clients is the number of connections that other nodes have opened to this one.
	Clients   int    `json:"Clients"`
	Sent      uint64 `json:"Sent"`
	Received  uint64 `json:"Received"`
	Forwarded uint64 `json:"Forwarded"`
	// Drops counts dropped packets by reason. Reasons without any are absent.
	Drops map[string]uint64 `json:"Drops"`
}

// A ReconnectRequest tells a running node how to reach its managers now. Empty fields change nothing.
type ReconnectRequest struct {
	// Manager is the host and port of a manager.
	Manager string `json:"Manager,omitempty"`
	// Proxy and NoProxy replace the node's HTTPS_PROXY and NO_PROXY, if Proxy is set.
	Proxy   string `json:"Proxy,omitempty"`
	NoProxy string `json:"NoProxy,omitempty"`
	// Upstream replaces all of the node's proxy variables, also with empty ones.
	Upstream *UpstreamProxy `json:"Upstream,omitempty"`
	// JoinToken lets a worker replace its expired certificate.
	JoinToken string `json:"JoinToken,omitempty"`
}
