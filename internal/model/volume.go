package model

import (
	"context"
	"errors"
	"io"
	"regexp"
	"slices"
	"time"
)

// LabelSlotVolume is on the volumes that a slot has for the VOLUME lines of its image. The value is "SERVICE.SLOT",
// with the service's name.
const LabelSlotVolume = "ovnd.slot"

var volumeName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}$`)

// IsVolumeName reports whether a name follows Docker's rule for volumes, and has at most 255 bytes.
func IsVolumeName(name string) bool { return volumeName.MatchString(name) }

// A NodeVolume is one node's copy of a volume.
type NodeVolume struct {
	Name       string
	Mountpoint string `json:",omitempty"` // on its node
	CreatedAt  time.Time
	Labels     map[string]string `json:",omitempty"`
	Options    map[string]string `json:",omitempty"` // a volume with options has no files of its own
	Size       int64             // in bytes, or -1 if the query has not asked or the node has not finished counting
	// Users are the names of the containers that mount it, and Tasks those of the services' tasks that have not ended.
	Users []string `json:",omitempty"`
	Tasks []string `json:",omitempty"`
	// LastUsed is when a container or a task last had it mounted, by the node's clock. It is zero if the node has
	// no record.
	LastUsed time.Time `json:",omitzero"`
	// InUse is true while a container or a task with the volume runs.
	InUse bool `json:",omitempty"`
	// Damaged names the damaged ones of the files with its labels and options.
	Damaged []string `json:",omitempty"`
	// OfService is true if a service's task has ever used it.
	OfService bool `json:",omitempty"`
}

// A VolumeQuery asks nodes for their volumes.
type VolumeQuery struct {
	// Names has at most 1,000 names, or none for all volumes. Of another node's volumes that no service has used, a
	// manager sees only those that it names, and not their labels.
	Names []string
	All   bool // the other volumes too
	Sizes bool // it takes a walk through each volume
}

// Wants reports whether the query asks for a volume.
func (q VolumeQuery) Wants(name string) bool {
	return q.All || len(q.Names) == 0 || slices.Contains(q.Names, name)
}

// A VolumeAnswer has the volumes of one node.
type VolumeAnswer struct {
	Volumes []NodeVolume
	Err     error // why the node has not answered; its text calls the node "it"
}

// A VolumeFinder lets a manager see the volumes of the swarm's nodes, its own included.
type VolumeFinder interface {
	// FindVolumes asks the nodes at the same time, until ctx ends. It returns an answer for each node ID.
	FindVolumes(ctx context.Context, nodeIDs []string, q VolumeQuery) map[string]VolumeAnswer
}

// A VolumeAt names one node's copy of a volume.
type VolumeAt struct{ NodeID, Name string }

// CopyProgress says how far one pass of a copy has come.
type CopyProgress struct {
	Files int64 // that it has looked at
	Bytes int64 // that it has read
	Sent  int64 // bytes that had to be sent
}

// ErrNotStaged means that a node has no staged copy with a given receipt.
var ErrNotStaged = errors.New("the node has no complete copy of the volume")

// A VolumeCopier lets a manager copy volumes between the swarm's nodes, itself included. A copy is staged until it is
// committed: no container sees it, and no command lists it as a volume. Each call can be repeated, also by another
// manager and after a power cut.
type VolumeCopier interface {
	// Copy brings the staged copy at to up to date, while containers may write to the original. progress may be nil.
	Copy(ctx context.Context, from, to VolumeAt, progress func(CopyProgress)) error
	// Finish is the last Copy. It fails if the original is in use. When it returns, the staged copy is checked
	// and on the disk.
	Finish(ctx context.Context, from, to VolumeAt) (receipt string, err error)
	// Stage is Finish for a volume of a backup. archive is the stream of backup.Reader.WriteVolume. losses says what
	// the files have not got back.
	Stage(ctx context.Context, archive io.Reader, to VolumeAt) (receipt string, losses []string, err error)
	// Commit makes a staged copy the node's volume. It succeeds again if it has done so before. It returns
	// ErrNotStaged for another receipt, and a conflict if the node has such a volume, unless replace is set and
	// nothing uses that volume.
	Commit(ctx context.Context, to VolumeAt, receipt string, replace bool) error
	// Retire deletes the original of a committed copy, if it exists. It returns a conflict, and deletes nothing, if
	// the original is in use or has changed since Finish.
	Retire(ctx context.Context, from VolumeAt, receipt string) error
	// FetchImage makes a node get the image of a service's task, so that a moved task starts at once.
	FetchImage(ctx context.Context, nodeID, image, encodedAuth string) error
}
