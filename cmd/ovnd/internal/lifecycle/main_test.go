//go:build linux

package lifecycle

import (
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
)

// testRoot returns a root command with commands of this package only.
func testRoot(c *cli.CLI) *cobra.Command {
	root := cli.NewGroup("ovnd", "", NewUpCommand(c), NewEnableCommand(c), NewDisableCommand(c), NewDoctorCommand(c))
	root.AddCommand(cli.NewGroup("config", ""))
	startup.AddConfigInit(root, c)
	c.AddGlobalFlags(root)
	cli.SetUsage(root)
	return root
}

// A result is the result of a command.
type result struct {
	out, err string
	code     int
}

// ovndCommand runs a command without input.
func ovndCommand(t *testing.T, args ...string) result {
	t.Helper()
	t.Setenv("OVND_HOST", "") // the user's environment must not select a node
	t.Setenv("OVND_STATE_DIR", t.TempDir())
	var out, errs strings.Builder
	root := testRoot(&cli.CLI{In: strings.NewReader(""), Out: &out, Err: &errs})
	root.SetArgs(args)
	if err := root.ExecuteContext(t.Context()); err != nil {
		return result{out.String(), errs.String() + err.Error() + "\n", cli.ExitFailed}
	}
	return result{out.String(), errs.String(), 0}
}

func (r result) want(t *testing.T, out, errs string, code int) {
	t.Helper()
	if r.code != code {
		t.Errorf("exit code %d, want %d", r.code, code)
	}
	diff(t, "stdout", r.out, out)
	diff(t, "stderr", r.err, errs)
}

func diff(t *testing.T, what, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("%s:\n%s\nwant:\n%s", what, got, want)
	}
}

// shortDir returns a directory for sockets. The paths of t.TempDir are too long for them.
func shortDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "ovnd-cmd-") //nolint:usetesting // see above
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}
