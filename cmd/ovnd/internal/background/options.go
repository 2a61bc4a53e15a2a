package background

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// Options are the values of flags, by name, that a daemon remembers for its next start.
type Options map[string][]string

func optionsFile(paths statedir.Paths) string { return statedir.Options.In(paths.StateDir) }

// LoadOptions returns the saved options. The map is not nil, also with an error.
func LoadOptions(paths statedir.Paths) (Options, error) {
	options := Options{}
	text, err := os.ReadFile(optionsFile(paths))
	if err == nil {
		if json.Unmarshal(text, &options) != nil || options == nil {
			err = errors.New(`the file is damaged: remove it, and give "ovnd up" the options again that it has remembered, such as --seal or --publish-addr`)
		}
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return Options{}, fmt.Errorf("%s: %w", optionsFile(paths), err)
	}
	return options, nil
}

// Save replaces the saved options.
func (o Options) Save(paths statedir.Paths) error {
	text, _ := json.Marshal(o) // it has only strings
	return atomicfile.Write(optionsFile(paths), text)
}
