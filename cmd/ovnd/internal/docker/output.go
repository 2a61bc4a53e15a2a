package docker

import (
	"crypto/rand"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"
)

// keepOutputOnError makes a command replace the file of its flag --output only if it succeeds.
// Docker's commands replace it by whatever has arrived before an error.
func keepOutputOnError(cmd *cobra.Command) {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		output := cmd.Flags().Lookup("output").Value
		path := output.String()
		info, err := os.Lstat(path)
		if path == "" || err == nil && !info.Mode().IsRegular() { // the command refuses other types
			return run(cmd, args)
		}
		partial := filepath.Join(filepath.Dir(path), ".ovnd-"+rand.Text()[:8]+".partial")
		defer os.Remove(partial)
		if err := output.Set(partial); err != nil {
			return err
		}
		if err := run(cmd, args); err != nil {
			return err
		}
		return os.Rename(partial, path)
	}
}
