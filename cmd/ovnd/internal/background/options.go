package background

import (
	"errors"
	"fmt"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// Options are the values of flags, by name, that a daemon remembers for its next start.
type Options map[string][]string

func optionsFile(paths statedir.Paths) string { return statedir.Options.In(paths.StateDir) }

// LoadOptions returns the saved options. The map is not nil, also with an error.
func LoadOptions(paths statedir.Paths) (Options, error) {
	options := Options{}
	switch err := jsonfile.Load(optionsFile(paths), &options); {
	case errors.Is(err, jsonfile.ErrDamaged) || options == nil:
		return Options{}, fmt.Errorf(`%s: the file is damaged: remove it, and run "ovnd up" with the options that the node had remembered, such as --seal or --publish-addr`, optionsFile(paths))
	case err != nil:
		return Options{}, err
	}
	return options, nil
}

// Save replaces the saved options.
func (o Options) Save(paths statedir.Paths) error { return jsonfile.Save(optionsFile(paths), o) }
