package cluster

import (
	"bytes"
	"cmp"
	"encoding/pem"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

/* The files that SwarmKit replaces

SwarmKit syncs a draft of a certificate, of the node's key or of the list of managers, and renames it. It does not sync
the directory, so a power cut can bring the former file back. This package syncs the directories:

	before a session reports the node's certificate      interceptSession
	before the node joins raft                           interceptOwnJoin
	before a command acknowledges an unlock key          awaitKeyFile
	within a second of any other change                  credentialsWatcher

The key's file also has the keys of the raft log, and raft uses a new one at once. Nothing can run in between, so a start
repeats that rename: see finishKeyDrafts. */

// A filesStamp identifies the versions of the files that SwarmKit replaces.
type filesStamp struct {
	certs certStamp
	peers fileStamp
}

func (d *stateDir) filesStamp() filesStamp { return filesStamp{d.stamp(), stampOf(d.file(peersFile))} }

// syncFiles writes the names of SwarmKit's files to the disk.
func (d *stateDir) syncFiles() error {
	stamp := d.filesStamp()
	err := cmp.Or(atomicfile.Sync(filepath.Dir(d.file(nodeCert))), atomicfile.Sync(d.path))
	if err == nil {
		d.synced.Store(&stamp)
	}
	return err
}

// syncChangedFiles is syncFiles if one of the files has changed. An idle node does not touch its disk.
func (l *localNode) syncChangedFiles() {
	if last := l.state.synced.Load(); last != nil && *last == l.state.filesStamp() {
		return
	}
	if err := l.state.syncFiles(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		l.log.Debug("cannot sync the node's certificate to disk: a power cut may bring the previous one back", "error", err) // the disk has its own warning
	}
}

// The headers in which SwarmKit keeps the keys of the raft log.
const (
	headerKey          = "raft-dek"
	headerNextKey      = "raft-dek-pending"
	headerNeedsNextKey = "raft-dek-needs-rotation"
)

// finishKeyDrafts renames a draft of the node's key that adds a key of the raft log. It removes all other drafts, because
// they may have the keys without autolock's encryption. SwarmKit must not run.
func (d *stateDir) finishKeyDrafts() (err error) {
	names, _ := fs.Glob(os.DirFS(d.path), "certificates/.tmp-swarm-node.key*") // the pattern is valid
	path, newest := d.file(statedir.NodeKey), ""
	for _, name := range names {
		draft := d.file(name)
		if addsRaftKey(readPEM(draft), readPEM(path)) && (newest == "" || stampOf(draft).modified.After(stampOf(newest).modified)) {
			newest = draft
		}
	}
	if newest != "" {
		if err := atomicfile.Commit(newest, path); err != nil {
			return err
		}
	}
	for _, name := range names {
		err = errors.Join(err, atomicfile.Remove(d.file(name)))
	}
	return err
}

// addsRaftKey reports whether draft is the version of a key's file that follows current, with the first or the next key
// of the raft log. Both may be nil.
func addsRaftKey(draft, current *pem.Block) bool {
	if draft == nil || current == nil || !bytes.Equal(draft.Bytes, current.Bytes) {
		return false
	}
	adds := func(header string) bool { return draft.Headers[header] != "" && current.Headers[header] == "" }
	return adds(headerKey) || adds(headerNextKey) && current.Headers[headerNeedsNextKey] != ""
}

// readPEM returns the first block of a file, or nil if the file is missing or incomplete.
func readPEM(path string) *pem.Block {
	text, _ := os.ReadFile(path) // then it has no block
	block, _ := pem.Decode(text)
	return block
}
