// Command cover runs a command, usually "go test", and lists the functions and blocks that none of its processes ran.
// It changes no file: the Go command gets the instrumented ones as an overlay. Run it in the root of the repository:
//
//	cover [-name RUN] [-add RUN,...] [-in DIRECTORY,...] [COMMAND...]
//
// Without a command it lists the result of the named run again, also while that run goes on. The runs of -add count
// for each file that has not changed since.
//
// "go test -cover" does not serve here. It writes a process's counters when the process exits, but tests kill nodes and
// upgrades replace them by exec. A process without GOCOVERDIR would also print a warning, which fails tests of output.
// So all processes map the same files, and mark a block there as soon as it runs. A process that cannot see the
// temporary directory, such as one that starts inside a container, is not counted.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
)

func main() {
	name := flag.String("name", "last", "of this `run`, whose result stays in the temporary directory")
	add := flag.String("add", "", "also count these earlier `runs`")
	in := flag.String("in", ".", "measure the packages in and below these `directories`")
	flag.Parse()
	list := func(s string) []string { return strings.Fields(strings.ReplaceAll(s, ",", " ")) }
	if err := run(os.Stdout, *name, list(*add), list(*in), flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "cover:", err)
		os.Exit(1)
	}
}

// run writes the report also if the command fails.
func run(out io.Writer, name string, earlier, dirs, command []string) error {
	files, err := load(dirs)
	if err != nil {
		return err
	}
	var failed error
	if len(command) > 0 {
		overlay, err := prepare(runDir(name), files)
		if err != nil {
			return err
		}
		failed = runWithOverlay(command, overlay)
	}
	for _, name := range append(earlier, name) {
		if err := readMarks(runDir(name), files); err != nil {
			return err
		}
	}
	return errors.Join(report(out, files, dirs), failed)
}

func runWithOverlay(command []string, overlay string) error {
	flags, err := goOutput("env", "GOFLAGS")
	if err != nil {
		return err
	}
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = append(cmd.Environ(), "GOFLAGS="+flags+" -overlay="+overlay)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s has failed, so the list may be too long: %w", command[0], err)
	}
	return nil
}

func goOutput(args ...string) (string, error) {
	cmd := exec.Command("go", args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	return strings.TrimSpace(string(out)), err
}
