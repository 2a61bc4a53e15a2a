package statedir

import (
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

// marks are files of which a node's or guest's directory has several, each with a pattern for its beginning.
var marks = map[Entry]string{
	LockFile: `\d+\n`, Machine: `\{"Hostname"`, LocalNetworks: `\[\{"Name"`, ProxySecret: `[A-Z2-7]+$`,
	Swarm + "/ovnd-node.json": `\{"L`, Swarm + "/lock": `ovnd\n`, Guest + "/guest.json": `\{\s*"Version"`, Guest + "/join.json": `\{\s*"Version"`,
}

// otherFiles are the further files whose beginning shows that they are ovnd's.
var otherFiles = map[Entry]string{Options: `\{.*"no-ipv6":\[`, VersionFile: `\{"Version"`, Log: logPattern, Log + ".1": logPattern}

const logPattern = `time=|\{"time"|WARNING`

// witnesses are for the directories whose forms a user's files may have by chance, as builds/20270101/20270102 does.
// Each has the pattern of an entry that only ovnd writes.
var witnesses = map[Entry]string{
	Builds: BuildPrefix + "*", Discovery: "gossip-*.json", Images: "blobs", Swarm: "ovnd-node.json",
	Ephemeral: "swarm/ovnd-node.json", Restoring: "swarm/ovnd-node.json",
}

// IsNode reports whether a node or guest has used a directory. Only then may ovnd delete anything there.
func IsNode(dir string) bool {
	hasLock := beginsWith(LockFile.In(dir), marks[LockFile])
	return hasMarks(dir) || hasLock && conflict(dir) == ""
}

// CheckFree returns an error if a directory is no node's, and a node would take one of its files for its own.
func CheckFree(dir string) error {
	if hasMarks(dir) {
		return nil
	}
	if name := conflict(dir); name != "" {
		return fmt.Errorf("%s is not a state directory of ovnd, and has %q, which is a name that a node uses: move that entry away, "+
			"or choose a new directory, such as --state-dir %s", dir, name, filepath.Join(dir, ".ovnd"))
	}
	return nil
}

// hasMarks demands two marks, because a user's directory may have one by chance. Any two do, because files get lost.
func hasMarks(dir string) bool {
	count := 0
	for entry, pattern := range marks {
		if beginsWith(entry.In(dir), pattern) {
			if count++; count == 2 {
				return true
			}
		}
	}
	return false
}

// conflict returns the first entry of a directory without marks that has one of a node's names and may be the user's,
// or "".
func conflict(dir string) string {
	entries, _ := os.ReadDir(dir) // its creation reports an error
	for _, e := range entries {
		entry := Entry(e.Name())
		_, namesFile := Root.kindOf(entry.In(dir), false)
		_, namesDir := Root.kindOf(entry.In(dir), true)
		if namesFile && !isOwnFile(dir, entry) || namesDir && !isOwnDir(dir, entry) {
			return e.Name()
		}
	}
	return ""
}

func isOwnFile(dir string, entry Entry) bool {
	// Whatever was written after the lock file may have any content: an error, or a part that a power cut has left.
	followsLock := entry == Log || entry == Options || entry == Job || filepath.Ext(string(entry)) == atomicfile.TempSuffix
	if followsLock && beginsWith(LockFile.In(dir), marks[LockFile]) {
		return true
	}
	if _, err := os.Readlink(entry.In(dir)); err == nil && entry == Log { // to /dev/stdout, or to another disk
		return true
	}
	pattern := cmp.Or(marks[entry], keptFiles[entry], otherFiles[entry])
	return pattern != "" && beginsWith(entry.In(dir), pattern)
}

// isOwnDir accepts an empty directory, and one whose entries all have ovnd's forms: a data disk or a CI cache may have
// only the volumes or images of an earlier node.
func isOwnDir(dir string, entry Entry) bool {
	own, foreign := entry.Split(entry.In(dir))
	foreign = slices.DeleteFunc(foreign, func(file string) bool { return filepath.Base(file) == "lost+found" })
	found, _ := fs.Glob(os.DirFS(entry.In(dir)), cmp.Or(witnesses[entry], "*")) // the patterns are valid
	return len(foreign) == 0 && (len(own) == 0 || len(found) > 0)
}

// beginsWith reports whether a regular file begins with a pattern, or has lost its content in a power cut.
func beginsWith(file, pattern string) bool {
	if info, err := os.Lstat(file); err != nil || !info.Mode().IsRegular() {
		return false
	}
	f, err := os.Open(file)
	if err != nil {
		return true // its use reports the error
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, 4096)) // likewise
	return regexp.MustCompile(`^(\x00*$|` + pattern + `)`).Match(head)
}

// keptFiles are the files that no release has replaced when it adopted a directory, with the patterns of ovnd's content.
var keptFiles = map[Entry]string{ID: `[0-9a-f]{1,32}$|[0-9a-f]{32}\n$`, ProxySecret: marks[ProxySecret]}

// HasForeignText reports whether an entry of a state directory is a user's file with the name of one of ovnd's.
func HasForeignText(file string) bool {
	pattern := keptFiles[Entry(filepath.Base(file))]
	_, err := os.Lstat(file)
	return pattern != "" && err == nil && !beginsWith(file, pattern)
}
