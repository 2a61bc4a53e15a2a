package lifecycle

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

// rememberedOptions are stored in the state directory for the node's next start. The node
// itself stores its name, labels and addresses; the name of a guest without a node is stored here.
var rememberedOptions = []string{
	"dns", "host-loopback", "image-dir", "insecure-registry", "metrics", "no-port-mapping", "no-relay",
	"proxy", "proxy-network", "publish-addr", "registry-mirror",
}

// optionsFile, in the state directory, stores the values of rememberedOptions from the
// command line.
const optionsFile = "options.json"

// recall returns the remembered options of the node's last start.
func recall(c *cli.CLI, flags *pflag.FlagSet) map[string][]string {
	values := map[string][]string{}
	paths, err := c.Paths()
	if err != nil {
		return values // the start reports it
	}
	file := filepath.Join(paths.StateDir, optionsFile)
	text, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(text, &values)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		fmt.Fprintf(c.Err, "WARNING: the options of the last start cannot be read: %s: %v\n", file, err)
	}
	if flags.Changed("proxy") {
		delete(values, "proxy-network") // it was for the other proxy
	}
	return values
}

// remember stores those of the given command-line options that are remembered.
func remember(c *cli.CLI, flags *pflag.FlagSet, given []string) error {
	if ephemeral, err := flags.GetBool("ephemeral"); err != nil || ephemeral {
		return err
	}
	values := recall(c, flags)
	changed := false
	for _, name := range given {
		if !slices.Contains(rememberedOptions, name) && (name != "hostname" || !cli.GuestOnly()) {
			continue
		}
		changed = true
		f := flags.Lookup(name)
		values[name] = []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values[name] = list.GetSlice()
		}
	}
	if !changed {
		return nil
	}
	paths, err := c.Paths()
	if err != nil {
		return err
	}
	text, err := json.Marshal(values)
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(paths.StateDir, optionsFile), text)
}
