package stored

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// stateEntries are the names in the state directory of any version. isLeftoverOf has their other forms, such as
// "ovnd.log.1". TestUninstall fails if a node writes another one.
var stateEntries = strings.Fields(`bridge.json builds cli-plugins containers discovery ephemeral flow-log guest id identity.json images
	localnetworks.json lock machine.json options.json ovnd.log proxy.json proxy.secret reserve restoring run sandboxes stored swarm volumes`)

// A Node is a node or guest that has run.
type Node struct {
	Paths statedir.Paths
	Dirs  []Dir
	entry string // its file in the list of nodes, or ""
}

// Nodes returns the node of a state directory or, for "", all nodes of this user.
func Nodes(stateDir string) (nodes []Node) {
	paths, err := statedir.Resolve(stateDir)
	isListed := false
	for file, dirs := range statedir.ReadNodes(statedir.NodesDir()) {
		isChosen := dirs.StateDir == paths.StateDir || statedir.SameFile(dirs.StateDir, paths.StateDir)
		if stateDir == "" || isChosen {
			nodes, isListed = append(nodes, newNode(dirs, file)), isListed || isChosen
		}
	}
	if err == nil && !isListed { // a guest of the small program, or a node with another home directory
		nodes = append(nodes, newNode(statedir.NodeDirs{StateDir: paths.StateDir, RuntimeDir: paths.RuntimeDir}, ""))
	}
	return slices.DeleteFunc(nodes, func(n Node) bool { return len(n.Dirs) == 0 })
}

// newNode returns a node with those of its directories that exist. It checks their names, so that a damaged entry
// in the list of nodes cannot lead to other directories.
func newNode(dirs statedir.NodeDirs, entry string) Node {
	n := Node{Paths: dirs.Paths(), entry: entry}
	if strings.HasPrefix(filepath.Base(dirs.Images), "ovnd-") {
		lasting := strings.TrimSuffix(dirs.Images, "-ephemeral")
		n.Dirs = existing("images and containers", lasting, lasting+"-ephemeral")
	}
	if filepath.Base(dirs.RuntimeDir) == "ovnd" {
		n.Dirs = append(n.Dirs, existing("sockets", dirs.RuntimeDir)...)
	}
	const purpose = "keys, settings, images, containers and volumes"
	target, _ := filepath.EvalSymlinks(dirs.StateDir) // empty if it is gone
	isDefault := dirs.StateDir == statedir.Default()
	isWhollyOurs := isDefault && !isLink(dirs.StateDir)
	// Only the lock file shows that a directory is still a node's.
	if _, err := os.Lstat(filepath.Join(target, statedir.LockFile)); target != "" && err == nil && !isWhollyOurs && statedir.IsOwn(target) {
		n.Dirs = append(n.Dirs, Dir{Path: target, Purpose: purpose, only: stateEntries})
	}
	if isDefault {
		n.Dirs = append(n.Dirs, existing(purpose, dirs.StateDir)...)
	}
	return n
}

// Volumes returns the names of the node's volumes.
func (n Node) Volumes() (names []string) {
	entries, _ := os.ReadDir(filepath.Join(n.Paths.StateDir, "volumes")) // a guest has none
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") { // being created or removed
			names = append(names, e.Name())
		}
	}
	return names
}

// Remove removes the directories of a node that does not run, and then its entry in the list of nodes.
func (n Node) Remove() (err error) {
	for _, dir := range n.Dirs {
		err = errors.Join(err, dir.Remove())
	}
	if err != nil || n.entry == "" {
		return err
	}
	return os.RemoveAll(n.entry)
}

// Shared returns the directories that belong to no single node. configDir may be empty.
func Shared(configDir string) []Dir {
	own, temporary := localswarm.CacheDirs()
	if own != "" {
		own = filepath.Dir(own)
	}
	return slices.Concat(existing(`the image cache of "ovnd test"`, own, temporary), existing("the configuration", configDir),
		existing("the list of nodes", statedir.NodesDir()))
}

// existing returns those of the paths that are this user's directories, or links.
func existing(purpose string, paths ...string) (dirs []Dir) {
	for _, path := range paths {
		if filepath.IsAbs(path) && (isLink(path) || statedir.IsOwn(path)) {
			dirs = append(dirs, Dir{Path: path, Purpose: purpose})
		}
	}
	return dirs
}

func isLink(path string) bool {
	_, err := os.Readlink(path)
	return err == nil
}
