// Command apicheck fails if the module in the current directory has lost or changed an
// exported name of an earlier commit.
//
//	apicheck [-exempt PACKAGE,...] [-accept FILE] COMMIT...
//
// It also fails for a new package outside internal/ that the module's doc.go does not
// list as meant for other programs, and for an exported name in such a package that the
// last COMMIT lacks.
//
// It reads the commits from git and compares with golang.org/x/exp/apidiff. A type
// may move to another package of the module if an alias stays behind. All versions
// are checked against today's dependencies, so nothing old is downloaded or compiled.
package main

import (
	"archive/zip"
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
)

func main() {
	exempt := flag.String("exempt", "", "`directories` of packages whose names may change, with commas between")
	acceptFile := flag.String("accept", "", "`file` with the lines of output that are no failure")
	flag.Parse()
	if flag.NArg() == 0 {
		fmt.Fprintln(os.Stderr, "usage: apicheck [-exempt PACKAGE,...] [-accept FILE] COMMIT...")
		os.Exit(2)
	}
	accepted, err := readAccepted(*acceptFile)
	if err == nil {
		err = run(os.Stdout, ".", flag.Args(), strings.Split(*exempt, ","), accepted)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "apicheck:", err)
		os.Exit(1)
	}
}

// readAccepted returns the lines of a file. Each paragraph has to begin with its reason, as a comment.
func readAccepted(name string) ([]string, error) {
	if name == "" {
		return nil, nil
	}
	text, err := os.ReadFile(name)
	for paragraph := range strings.SplitSeq(string(text), "\n\n") {
		if first, _, _ := strings.Cut(strings.TrimSpace(paragraph), "\n"); first != "" && first[0] != '#' {
			return nil, fmt.Errorf("%s: %q has no reason: add a line with # above it", name, first)
		}
	}
	return strings.Split(string(text), "\n"), err
}

var errIncompatible = errors.New("exported names are gone or have changed: keep them, a renamed one as an alias with a Deprecated: line")

// run compares the module in dir with each commit, and prints the incompatible changes
// that are not accepted.
func run(out io.Writer, dir string, commits, exempt, accepted []string) error {
	deps, err := loadDependencies(dir)
	if err != nil {
		return err
	}
	today := newVersion(os.DirFS(dir), deps)
	todayAPI, err := today.api(exempt)
	if err != nil {
		return err
	}
	if len(today.typeErrors) > 0 {
		return fmt.Errorf("the module does not compile: %w", errors.Join(today.typeErrors...))
	}
	var result error
	var known []string
	var old *version
	for _, commit := range commits {
		files, err := archive(dir, commit)
		if err != nil {
			return err
		}
		// An old version may use dependencies that are gone. If such a type is part
		// of its API, it is invalid here and counts as changed.
		old = newVersion(files, deps)
		oldAPI, err := old.api(exempt)
		if err != nil {
			return fmt.Errorf("%s: %w", commit, err)
		}
		for _, change := range incompatibleChanges(oldAPI, todayAPI) {
			if line := "since " + commit + ": " + change; !slices.Contains(accepted, line) {
				fmt.Fprintln(out, line)
				result = errIncompatible
			}
		}
		known = append(known, old.publicPackages()...)
		fmt.Fprintf(out, "compared %d names of %s\n", countExported(oldAPI), commit)
	}
	return errors.Join(result, today.checkListed(out, known), today.checkAdditions(out, old, exempt, accepted))
}

// archive returns the files of a commit.
func archive(dir, commit string) (*zip.Reader, error) {
	data, err := output(dir, "git", "archive", "--format=zip", "-0", commit)
	if err != nil {
		return nil, fmt.Errorf("read commit %s (a shallow clone needs `git fetch --unshallow`): %w", commit, err)
	}
	return zip.NewReader(bytes.NewReader(data), int64(len(data)))
}

// output runs a command in dir. Its error includes what the command reported.
func output(dir, name string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.Command(name, args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w: %s", name, args[0], err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}
