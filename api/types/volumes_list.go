package types

import (
	"time"

	"github.com/moby/moby/api/types/volume"
)

// A Volume is one node's copy of a volume.
type Volume struct {
	volume.Volume
	Node, NodeID string
	// Size is in bytes. It is -1 if the request has not asked for sizes, or if the node has not finished counting.
	Size int64
	// Containers mount the volume, and so do Tasks, which have not ended. Services name it, even if they have no task.
	Containers, Tasks, Services []string
	// LastUsed is when a container or task last had it mounted, by its node's clock. It is zero if the node has no record.
	LastUsed time.Time `json:",omitzero"`
	// InUse is true while one of the Containers or Tasks runs.
	InUse bool
	// Error says why its node has not answered. The volume is then known only from a label of that node.
	Error string `json:",omitempty"`
}

// A VolumeRequest selects the volumes for GET /ovnd/volumes.
type VolumeRequest struct {
	Name string // empty for all
	// Node is a node's name or ID, or "self". Empty means all nodes on a manager, and else the node itself.
	Node    string
	Filters map[string]map[string]bool // as in Docker's GET /volumes
	Sizes   bool
}

// A VolumeReport has volumes, sorted by name and node. A node's own copy comes first.
type VolumeReport struct {
	Volumes  []Volume
	Warnings []string `json:",omitempty"`
}

// A VolumePruneReport is the answer to Docker's POST /volumes/prune, with a field that Docker lacks.
type VolumePruneReport struct {
	volume.PruneReport
	Warnings []string `json:",omitempty"`
}
