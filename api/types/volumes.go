package types

// A VolumeMove is the body of POST /ovnd/volumes/move. The answer is a stream of [VolumeEvent].
type VolumeMove struct {
	Volume string
	To     string // the name or ID of a node
	From   string `json:",omitempty"` // likewise; needed if several nodes have the volume
}

// A VolumeRestore has the query parameters of POST /ovnd/volumes/restore, whose body is a volume of a backup. The answer
// is a stream of [VolumeEvent].
type VolumeRestore struct {
	Volume string
	// Node is the name or ID of the node that gets it. Empty: the node that has the volume, or else the manager.
	Node    string
	Origin  string // the ID of the node that had it at the time of the backup
	Replace bool
	DryRun  bool // the request has no body, and changes nothing
}

// A VolumeEvent tells how a move or a restore goes on. One of its fields is set. The last event has Done or Error.
type VolumeEvent struct {
	Step     string `json:",omitempty"`
	Progress string `json:",omitempty"` // within a step; the next one replaces it
	Warning  string `json:",omitempty"`
	Error    string `json:",omitempty"`
	Done     bool   `json:",omitempty"`
}

// HeldTasks is the answer to GET /ovnd/volumes/held?node=NODE: the slots, as SERVICE.SLOT, that each volume keeps on that node.
type HeldTasks map[string][]string
