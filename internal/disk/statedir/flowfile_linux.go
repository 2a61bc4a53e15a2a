package statedir

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// The data plane writes its flows to a mapped file, for the node's next process. On a stalled disk such a write would
// stop the whole node, and on a working one it would cause steady writes. So a runtime directory on a disk has
// only a link. It leads to a directory in memory, whose name has the runtime directory.
const (
	flowsName     = "flows"
	memoryDir     = "/dev/shm"
	flowDirPrefix = "ovnd-flows."
)

// FlowFile returns the path of a node's flow file: in memory, if possible.
func FlowFile(runtimeDir string) string {
	link := filepath.Join(runtimeDir, flowsName)
	target, err := os.Readlink(link)
	if err == nil && isPrivate(filepath.Dir(target)) { // after a reboot, anybody can take that name
		return target
	}
	if err == nil {
		_ = os.Remove(link) // the node has just written to that directory
	}
	if isInMemory(runtimeDir) || !isInMemory(memoryDir) {
		return link
	}
	dir, err := os.MkdirTemp(memoryDir, flowDirPrefix+base64.RawURLEncoding.EncodeToString([]byte(runtimeDir))+".")
	if err != nil {
		return link
	}
	target = filepath.Join(dir, flowsName)
	_ = os.Remove(link)          // a node that had no /dev/shm has left its file there
	_ = os.Symlink(target, link) // without it the next process lacks the flows
	return target
}

func isInMemory(dir string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(dir, &fs) == nil && fs.Type == unix.TMPFS_MAGIC
}

// RemoveFlowFiles removes the directory of a stopped node's [FlowFile] unless it has flows for the next process. It
// also removes those of killed nodes whose runtime directories are gone. The directory of a running node may look gone
// from another mount namespace, so each node calls [MarkInUse] for the directory of its file.
func RemoveFlowFiles(runtimeDir string) {
	dirs, _ := filepath.Glob(filepath.Join(memoryDir, flowDirPrefix+"*.*")) // the pattern is valid
	for _, dir := range dirs {
		owner, err := base64.RawURLEncoding.DecodeString(strings.Split(filepath.Base(dir), ".")[1])
		if err != nil || !isPrivate(dir) || IsInUse(dir, 0) {
			continue
		}
		link := filepath.Join(string(owner), flowsName)
		_, ownerErr := os.Stat(string(owner))
		target, _ := os.Readlink(link) // it may be gone
		isOwn := string(owner) == runtimeDir
		if os.IsNotExist(ownerErr) || isOwn && filepath.Dir(target) != dir {
			_ = os.RemoveAll(dir) // a reboot removes it too
		} else if isOwn && os.Remove(dir) == nil {
			_ = os.Remove(link) // the next start replaces it
		}
	}
}
