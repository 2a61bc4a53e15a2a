package statedir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
)

// DamagedSuffix ends the name of a damaged file that a node has replaced.
const DamagedSuffix = ".damaged"

// SetAside copies a damaged file that the caller is going to replace. The node warns until the user deletes the copy.
// It does not move the file, or an interruption would make the damage look like a new node.
func SetAside(file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	return atomicfile.Write(file+DamagedSuffix, text)
}

// LoadOrSetAside reads a JSON file without which the node can go on. If the file is damaged, it calls [SetAside] and
// returns the zero value.
func LoadOrSetAside[T any](path string) (v T, err error) {
	if err = jsonfile.Load(path, &v); errors.Is(err, jsonfile.ErrDamaged) {
		return *new(T), SetAside(path)
	}
	return v, err
}

// irreplaceable are the JSON files whose content only the user knows, but without which a node runs. In the
// texts, NAME is the part of the path that the star has matched.
var irreplaceable = []struct {
	pattern      Entry
	loss, remedy string
}{
	{Identity, "the node's host name and labels are lost", `If it had them, run "ovnd down" and "ovnd up --hostname HOST --label KEY=VALUE"`},
	{LocalNetworks, "the bridge networks are lost", `Create them again with "ovnd network create -d bridge" or Compose`},
	{Images + "/references.json", "the images have lost their names", `Pull them again, or find them with "ovnd image ls -a" and name them with "ovnd image tag"`},
	{Stored + "/*.json", "a container's settings are lost", `Create the container again, copy the files that you need from containers/NAME, and delete the damaged file`},
	{Volumes + "/*/labels.json", "the volume has lost its labels, but no data", `Run "ovnd volume create NAME", with --label for each label`},
	{Volumes + "/*/options.json", "the volume has lost its options, and cannot be mounted", `Run "ovnd volume create NAME", with --opt for each option`},
}

// A Damage is a file that has lost something which a node cannot make again.
type Damage struct{ File, Cause, Remedy string }

// FindDamage returns the damaged files of a state directory, or of a directory for images.
func FindDamage(dir string) (found []Damage) {
	for _, kind := range irreplaceable {
		before, after, _ := strings.Cut(string(kind.pattern), "*")
		for _, suffix := range []string{"", DamagedSuffix} {
			names, _ := fs.Glob(os.DirFS(dir), string(kind.pattern)+suffix) // the pattern is valid
			for _, name := range names {
				d := Damage{File: filepath.Join(dir, name)}
				if !d.Lasts() || !Root.Owns(dir, d.File) || strings.HasPrefix(name, before+".") && after != "" { // a dot begins a draft
					continue
				}
				d.Cause = fmt.Sprintf("%s is damaged: %s", strings.TrimSuffix(d.File, suffix), kind.loss)
				d.Remedy = strings.ReplaceAll(kind.remedy, "NAME", strings.TrimSuffix(strings.TrimPrefix(name, before), after))
				if suffix != "" {
					d.Remedy += ". Then delete " + d.File
				}
				found = append(found, d)
			}
		}
	}
	return found
}

// Lasts reports whether the file is still there, and still damaged.
func (d Damage) Lasts() bool {
	text, err := os.ReadFile(d.File)
	return err == nil && (strings.HasSuffix(d.File, DamagedSuffix) || !json.Valid(text))
}
