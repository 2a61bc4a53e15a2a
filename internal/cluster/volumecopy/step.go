// Package volumecopy copies volumes between the nodes of a swarm, and into snapshots for backups.
//
// A manager's [Copier] asks the [Agent] of each node for a [Step]. For a pass, the agent of the original issues a grant,
// and the agent of the copy connects to it directly. Package mirror does the copying.
//
// A staged copy is a hidden directory among the node's volumes:
//
//	.HASH/staged.json    a record; HASH is made from the volume's name
//	.HASH/tree/volume    the copy, which a commit renames
//	.HASH/index          see package mirror
package volumecopy

import (
	"context"
	"errors"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/image/containerfs/mirror"
	"github.com/ovnd/ovnd/internal/model"
)

// An Action is the kind of a step. The node's log shows it.
type Action string

const (
	actionSend    Action = "send volume"
	actionReceive Action = "receive volume"
	actionRestore Action = "restore volume"
	actionCommit  Action = "commit volume"
	actionRetire  Action = "retire volume"
	actionFetch   Action = "fetch image"
)

// A Step is a manager's request to one node.
type Step struct {
	Action Action
	Volume string `json:",omitempty"`
	// Peer is the ID of the node at the other end of the data, and Grant the token that its sender has issued.
	Peer, Grant string `json:",omitempty"`
	Last        bool   `json:",omitempty"` // a sender's volume has to be unused
	CopyID      string `json:",omitempty"` // of a complete staged copy
	Fingerprint string `json:",omitempty"` // of the volume to retire
	Replace     bool   `json:",omitempty"`
	Image, Auth string `json:",omitempty"`
}

// A Report is a node's news about a step.
type Report struct {
	Grant    string             `json:",omitempty"` // in the first report of a sender
	Progress model.CopyProgress `json:",omitzero"`

	// The last report has these.
	Done        bool     `json:",omitempty"`
	Fingerprint string   `json:",omitempty"` // of a sender's volume
	Losses      []string `json:",omitempty"`
	Error       string   `json:",omitempty"`
	Class       string   `json:",omitempty"` // of Error: a key of classes
}

// A RunFunc runs a step on a node, and passes on its reports, one at a time. It returns an error only if it cannot get
// the last report. The error's text calls the node "it".
type RunFunc func(ctx context.Context, nodeID string, step Step, report func(Report)) error

// classes are the errors that a manager can tell apart.
var classes = map[string]error{
	"not staged": model.ErrNotStaged, "cut": mirror.ErrCut, "conflict": cerrdefs.ErrConflict, "not found": cerrdefs.ErrNotFound,
	"invalid": cerrdefs.ErrInvalidArgument, "denied": cerrdefs.ErrPermissionDenied, "full": cerrdefs.ErrResourceExhausted,
}

func (r *Report) setError(err error) {
	if err == nil {
		return
	}
	r.Error = err.Error()
	for name, class := range classes {
		if errors.Is(err, class) {
			r.Class = name
		}
	}
}

func (r *Report) err() error {
	if r.Error == "" {
		return nil
	}
	return stepError{r.Error, classes[r.Class]}
}

// A stepError is the error in a report.
type stepError struct {
	text  string
	class error // may be nil
}

func (e stepError) Error() string { return e.text }

func (e stepError) Unwrap() error { return e.class }
