package types

// A HandOverResponse answers POST /ovnd/handover, by which the leader makes another manager the leader.
type HandOverResponse struct {
	Leader string `json:",omitempty"` // its host name; empty if the node was not the leader, or is the only manager
}
