package statedir

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
)

// An Entry is a file or directory of ovnd, by its name in the state directory.
type Entry string

// The entries of a state directory, in any version.
const (
	Bridge        Entry = "bridge.json"
	Builds        Entry = "builds"
	CLIPlugins    Entry = "cli-plugins"
	Containers    Entry = "containers" // their files
	Discovery     Entry = "discovery"
	Ephemeral     Entry = "ephemeral" // the state directory of an ephemeral node
	FlowLog       Entry = "flow-log"
	Guest         Entry = "guest"
	ID            Entry = "id"
	Identity      Entry = "identity.json"
	Images        Entry = "images"
	Job           Entry = "ci-job.json" // about the CI job that has started the daemon
	LocalNetworks Entry = "localnetworks.json"
	LockFile      Entry = "lock" // locked while a daemon runs
	Log           Entry = "ovnd.log"
	Machine       Entry = "machine.json"
	Options       Entry = "options.json"
	Proxy         Entry = "proxy.json"
	ProxySecret   Entry = "proxy.secret"
	Reserve       Entry = "reserve"
	ReserveInodes Entry = "reserve-inodes"
	Restoring     Entry = "restoring"
	Run           Entry = "run" // the sockets; those of the default node are in another place
	Sandboxes     Entry = "sandboxes"
	Stored        Entry = "stored" // the records of containers
	Swarm         Entry = "swarm"
	VersionFile   Entry = "state-version.json"
	VolumeUse     Entry = "volume-use.json"
	Volumes       Entry = "volumes"
)

// The state directory itself, and ovnd's directories that are not directly in it.
const (
	Root       Entry = "<state>"
	BuildCache Entry = "<build-cache>" // in Images
	Cache      Entry = "<cache>"
	TestCache  Entry = "<test-cache>"
	Unpacked   Entry = "<unpacked>" // has the layers of a TestCache, or such a directory for each
	Config     Entry = "<config>"
	NodeList   Entry = "<nodes>"
	anywhere   Entry = "<any>" // see Find
)

// In returns the path of the entry in a state directory.
func (e Entry) In(stateDir string) string { return filepath.Join(stateDir, string(e)) }

const (
	// BuildPrefix begins the name of a build's directory.
	BuildPrefix = "ovnd-build-"
	// RestoredVolumes is the directory in [Volumes] into which a restore unpacks. No volume can have this name.
	RestoredVolumes = "_restoring"
	// UnpackedPrefix begins the name of a directory of the kind [Unpacked].
	UnpackedPrefix = ".ovnd-unpacked-"
)

// layout has the form of all that ovnd puts into each directory. A name alone does not make a file ovnd's: releases up
// to 0.10 accepted any directory, so a project's builds/ or volumes/ may have files of both. The forms are:
//
//	NAME        anything but a directory, also with the suffix of a file that is being written or was set aside
//	NAME/       a directory with all that is in it
//	NAME/KIND   a directory whose entries have the forms of another row
//
// NAME is a pattern of [path.Match], in which # stands for 64 hexadecimal digits, % for the 25 characters of an ID of
// SwarmKit, and + for a random number. TestDamagedFiles and TestUninstall fail if a node writes a file without a form.
var layout = map[Entry]string{
	Root: `bridge.json ci-job.json id identity.json localnetworks.json lock machine.json options.json ovnd.log ovnd.log.1 proxy.json proxy.secret
		job-????????-????????????.shared reserve state-version.json volume-use.json .probe-+ builds/builds cli-plugins/cli-plugins containers/containers discovery/discovery flow-log/flow-log guest/guest
		images/images reserve-inodes/reserve-inodes run/run sandboxes/sandboxes stored/stored swarm/swarm volumes/volumes
		ephemeral/<state> ephemeral.old-????????/<state> restoring/restoring`,
	Builds:     BuildPrefix + `*/ +/<build>`,
	"<build>":  `+/ mount+/`,    // of 0.10 and earlier
	CLIPlugins: `docker-buildx`, // see contentChecks
	Containers: `#/ %/`,
	Discovery: `claim-sequence.json gossip-keys.json gossip-peers.json gossip-time.json nat.json networks.json portmap.json
		revocations.json rules.json sealing.json`,
	FlowLog: `????????T*.flows`,
	Guest:   `guest.json join.json`,
	Images: `references.json references.json.+ reserve lock try+/ blobs/<blobs> recipes/<blobs> ingest/<ingest>
		layers/<layers> layers-users/<layers> layers-copy/<layers> build-cache/<build-cache>`,
	"<blobs>":     `# sha256/<blobs> one-user/<blobs> many-users/<blobs> copy/<blobs>`,
	"<ingest>":    `# new.+ new.*.#`,
	"<layers>":    `#/ #.*/ .+.partial/`,
	BuildCache:    `#.json new.+.json mounts/<mounts>`,
	"<mounts>":    `#/ #.*/ #.lock`,
	ReserveInodes: `[0-9][0-9]`,
	Restoring:     `swarm/ volumes/`,
	Run:           `ovnd.sock sandbox.sock swarm.sock ports.sock flows openers.json docker/<docker> tmpfs/`,
	"<docker>":    `docker.sock`,
	Sandboxes:     `#.json %.json empty/ logs/<by-task> lookups/<by-task>`,
	"<by-task>":   `# % #.* %.log.*`,
	Stored:        `#.json`,
	Swarm: `lock ovnd-node.json ovnd-stopped-tasks state.json .tmp-state.json+ .probe-+
		certificates/<certificates> raft/<raft> worker/<worker>`,
	"<certificates>": `swarm-node.crt swarm-node.key swarm-root-ca.crt swarm-root-ca.key .*swarm-* spare-+.pem`,
	"<raft>":         `wal-v3*/ snap-v3*/`,
	"<worker>":       `tasks.db`,
	Volumes:          `.#/ ` + RestoredVolumes + `/ [^.]*/`, // see contentChecks

	Cache:       `test/<test-cache>`,
	TestCache:   `images/images ovnd-test-+/`,
	Unpacked:    `#/ #.removed/ cache images/images ovnd-test-+/`,
	Config:      `config.toml plugins/<plugins>`,
	"<plugins>": `docker podman cni`,
	NodeList:    strings.Repeat("[0-9a-f]", 32) + `.json`,

	// The directories that ovnd creates among the user's files.
	anywhere: UnpackedPrefix + `[0-9]*/ ovnd-cache-[0-9]*/<test-cache> ovnd-*-+/ ovnd-build+/<inline> ovnd/<cache>
		ovnd-nodes/<nodes> ` + imageDir + `/<state> ` + imageDir + `-ephemeral/<state>`,
	"<inline>": `context/ dockerfile/`,
}

// imageDir is the pattern of a node's directory below --image-dir.
var imageDir = "ovnd-" + strings.Repeat("[0-9a-f]", 12)

// contentChecks decide for the forms whose names are common among users' files.
var contentChecks = map[string]func(file string) bool{"[^.]*/": IsVolume, "docker-buildx": isLinkToProgram, "ovnd-*-+/": isTemporarySwarm}

// OwnerFile is in the directory of a temporary swarm, such as that of `ovnd test`.
const OwnerFile = "owner"

func isTemporarySwarm(dir string) bool {
	command := strings.Split(filepath.Base(dir), "-")[1]
	return slices.Contains([]string{"test", "demo", "doctor"}, command) && inode.Exists(filepath.Join(dir, OwnerFile))
}

// ProgramLink is the target of the links in [CLIPlugins].
const ProgramLink = "/proc/self/exe"

func isLinkToProgram(file string) bool {
	target, _ := os.Readlink(file) // Docker's plugin is no link
	return target == ProgramLink
}

var macros = strings.NewReplacer("#", strings.Repeat("[0-9a-f]", 64), "%", strings.Repeat("[0-9a-z]", 25))

// expand returns the patterns of [path.Match] that the NAME of a form stands for.
func expand(form string) []string {
	// A random number of package os has up to ten digits. The few short ones stay, because a user's builds/17 has to.
	const minDigits, maxDigits = 5, 10
	form = macros.Replace(form)
	var patterns []string
	for digits := minDigits; digits <= maxDigits; digits++ {
		patterns = append(patterns, strings.ReplaceAll(form, "+", strings.Repeat("[0-9]", digits)))
	}
	return slices.Compact(patterns)
}

// matches reports whether a name has the NAME of a form.
func matches(form, name string) bool {
	return slices.ContainsFunc(expand(form), func(pattern string) bool {
		ok, _ := path.Match(pattern, name) // the patterns are valid
		return ok
	})
}

// kindOf reports whether a file or directory directly in e has one of its forms. inner is the row for the
// entries of a directory, or empty if these are all ovnd's.
func (e Entry) kindOf(file string, isDir bool) (inner Entry, ok bool) {
	name := filepath.Base(file)
	if !isDir {
		name = strings.TrimSuffix(strings.TrimSuffix(name, atomicfile.TempSuffix), DamagedSuffix)
	}
	for form := range strings.FieldsSeq(layout[e]) {
		pattern, kind, wantsDir := strings.Cut(form, "/")
		if wantsDir == isDir && matches(pattern, name) {
			check := contentChecks[form]
			return Entry(kind), check == nil || check(file)
		}
	}
	return "", false
}

// VolumeData is the entry of a volume's directory that has its files.
const VolumeData = "_data"

// StagedRecord is in each hidden directory of [Volumes] that has the copy of a move or restore. A start keeps those.
const StagedRecord = "staged.json"

// IsStagedVolume reports whether a directory in [Volumes] has such a copy.
func IsStagedVolume(dir string) bool {
	return matches(".#", filepath.Base(dir)) && inode.Exists(filepath.Join(dir, StagedRecord))
}

// IsVolume reports whether a directory in [Volumes] is a volume. Its name does not tell, because users choose it.
// The error of a failing disk does not make a volume vanish.
func IsVolume(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, VolumeData))
	return err == nil || errors.Is(err, syscall.EIO)
}

// Owns reports whether a file or directory below dir has one of ovnd's forms. dir is the path of e.
func (e Entry) Owns(dir, file string) bool {
	rel, relErr := filepath.Rel(dir, file)
	info, err := os.Lstat(file)
	if err != nil || relErr != nil {
		return false
	}
	name, _, isDeeper := strings.Cut(rel, string(filepath.Separator))
	inner, ok := e.kindOf(filepath.Join(dir, name), isDeeper || info.IsDir())
	if ok && isDeeper && inner != "" {
		return inner.Owns(filepath.Join(dir, name), file)
	}
	return ok
}

// Split sorts the content of dir, which is the path of e, into the paths that ovnd may delete and the others. A
// directory is among own only if all of its content is. Split follows no link in dir.
func (e Entry) Split(dir string) (own, foreign []string) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, []string{dir}
	}
	for _, entry := range entries {
		file := filepath.Join(dir, entry.Name())
		inner, ok := e.kindOf(file, entry.IsDir())
		var ownPart, foreignPart []string
		if !ok || e == Root && HasForeignText(file) {
			foreignPart = []string{file}
		} else if inner != "" {
			ownPart, foreignPart = inner.Split(file)
		}
		if len(foreignPart) == 0 {
			ownPart = []string{file}
		}
		own, foreign = append(own, ownPart...), append(foreign, foreignPart...)
	}
	return own, foreign
}

// Clear removes ovnd's files from dir, which is the path of e, and then dir if that is empty. If there are names, it
// clears only those entries of dir.
func (e Entry) Clear(dir string, removeTree func(string) error, names ...string) (err error) {
	own, foreign := e.Split(dir)
	for _, file := range own {
		rel, _ := filepath.Rel(dir, file) // it is below dir
		if name, _, _ := strings.Cut(rel, string(filepath.Separator)); len(names) == 0 || slices.Contains(names, name) {
			err = errors.Join(err, removeTree(file))
		}
	}
	if info, statErr := os.Lstat(dir); statErr == nil && info.IsDir() && len(foreign)+len(names) == 0 {
		_ = os.Remove(dir) // it may be a mount point
	}
	return err
}
