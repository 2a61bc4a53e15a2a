package lifecycle

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// A storedNode is a node or guest that has run.
type storedNode struct {
	Paths statedir.Paths
	Dirs  []storedDir
	entry string // its file in the list of nodes, or ""
}

// storedNodes returns the node of a state directory or, for "", all nodes of this user. Those of CI jobs come before the
// default node, whose directory contains theirs.
func storedNodes(stateDir string) (nodes []storedNode) {
	paths, err := statedir.Resolve(stateDir)
	isChosen := func(dir string) bool { return dir == paths.StateDir || inode.SameFile(dir, paths.StateDir) }
	for file, dirs := range statedir.ReadNodes(statedir.NodesDir()) {
		if stateDir == "" || isChosen(dirs.StateDir) {
			nodes = append(nodes, newNode(dirs, file))
		}
	}
	// The list lacks the guests of the small program, and nodes with another home directory.
	if err == nil && !slices.ContainsFunc(nodes, func(n storedNode) bool { return isChosen(n.Paths.StateDir) }) {
		nodes = append(nodes, newNode(statedir.NodeDirs{StateDir: paths.StateDir, RuntimeDir: paths.RuntimeDir}, ""))
	}
	if stateDir == "" {
		nodes = slices.DeleteFunc(nodes, func(n storedNode) bool {
			return filepath.Dir(n.Paths.StateDir) == paths.StateDir && statedir.IsJobDir(n.Paths.StateDir)
		})
		for _, job := range cli.JobDirs() {
			nodes = slices.Insert(nodes, 0, storedNodes(job.StateDir)...)
		}
	}
	return slices.DeleteFunc(nodes, func(n storedNode) bool { return len(n.Dirs) == 0 })
}

// newNode returns a node with those of its directories that exist. It checks their names, so that a damaged entry
// in the list of nodes cannot lead to other directories.
func newNode(dirs statedir.NodeDirs, entry string) storedNode {
	n := storedNode{Paths: dirs.Paths(), entry: entry}
	if strings.HasPrefix(filepath.Base(dirs.Images), "ovnd-") {
		lasting := strings.TrimSuffix(dirs.Images, "-ephemeral")
		n.Dirs = existing(statedir.Root, "images and containers", lasting, lasting+"-ephemeral")
	}
	target, _ := filepath.EvalSymlinks(dirs.StateDir) // empty if it is gone
	isNode := target != "" && statedir.IsOwn(target) && statedir.IsNode(target)
	state := storedDir{Path: target, Purpose: "keys, settings, images, containers and volumes", kinds: []statedir.Entry{statedir.Root}}
	switch hasRun := isNode || entry != ""; {
	case dirs.RuntimeDir == dirs.StateDir:
		state.kinds = append(state.kinds, statedir.Run)
	case hasRun && filepath.Base(dirs.RuntimeDir) == "ovnd", statedir.IsShortRuntimeDir(dirs.RuntimeDir):
		n.Dirs = append(n.Dirs, existing(statedir.Run, "sockets", dirs.RuntimeDir)...)
	}
	if isNode {
		n.Dirs = append(n.Dirs, state)
	}
	if isNode && dirs.StateDir == statedir.Default() && isLink(dirs.StateDir) {
		n.Dirs = append(n.Dirs, storedDir{Path: dirs.StateDir})
	}
	return n
}

// Volumes returns the names of the node's volumes.
func (n storedNode) Volumes() (names []string) {
	entries, _ := os.ReadDir(statedir.Volumes.In(n.Paths.StateDir)) // a guest has none
	for _, e := range entries {
		if statedir.IsVolume(filepath.Join(statedir.Volumes.In(n.Paths.StateDir), e.Name())) && !strings.HasPrefix(e.Name(), ".") { // being created or removed
			names = append(names, e.Name())
		}
	}
	return names
}

// Remove removes the directories of a node that does not run, and then its entry in the list of nodes.
func (n storedNode) Remove() (err error) {
	for _, dir := range n.Dirs {
		err = errors.Join(err, dir.Remove())
	}
	statedir.RemoveFlowFiles(n.Paths.RuntimeDir)
	if statedir.IsJobDir(n.Paths.StateDir) {
		_ = syscall.Rmdir(filepath.Dir(n.Paths.StateDir)) // the default directory, if it has nothing else
		cli.RemoveStaleJobLinks()
	}
	if err != nil || n.entry == "" {
		return err
	}
	return os.RemoveAll(n.entry)
}

// sharedDirs returns the directories that belong to no single node. configDir may be empty.
func sharedDirs(configDir string) []storedDir {
	own, temporary := localswarm.CacheDirs()
	unpacked := existing(statedir.Unpacked, `the unpacked images of "ovnd test"`, localswarm.StoredUnpacked(own)...)
	if own != "" {
		own = filepath.Dir(own)
	}
	const cache = `the image cache of "ovnd test"`
	return slices.Concat(existing(statedir.Cache, cache, own), existing(statedir.TestCache, cache, temporary), unpacked,
		existing(statedir.Config, "the configuration", configDir), existing(statedir.NodeList, "the list of nodes", statedir.NodesDir()))
}

// existing returns those of the paths that are this user's directories, or links. It leaves out those that have only
// the user's files.
func existing(kind statedir.Entry, purpose string, paths ...string) (dirs []storedDir) {
	for _, path := range paths {
		if !filepath.IsAbs(path) || !isLink(path) && !statedir.IsOwn(path) {
			continue
		}
		if own, foreign := kind.Split(path); len(own) > 0 || len(foreign) == 0 {
			dirs = append(dirs, storedDir{Path: path, Purpose: purpose, kinds: []statedir.Entry{kind}})
		}
	}
	return dirs
}

func isLink(path string) bool {
	_, err := os.Readlink(path)
	return err == nil
}
