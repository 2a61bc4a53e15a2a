package report

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// Development is the version in older reports of a program whose revision was unknown.
const Development = "development"

// Version returns the program's release or revision, with "-dirty" if there were
// uncommitted changes. If the build has recorded neither, it returns the number that the program says.
func Version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return Development
	}
	settings := make(map[string]string, len(info.Settings))
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	if revision := settings["vcs.revision"]; revision != "" {
		if settings["vcs.modified"] == "true" {
			revision += "-dirty"
		}
		return revision
	}
	if v := info.Main.Version; v != "" && v != "(devel)" {
		return v
	}
	if revision := runRevision(); revision != "" {
		return revision
	}
	number, _, _ := buildinfo.Read()
	return number
}

// runRevision returns the revision of the work tree for a program built by `go run`
// or `go test`, which do not record it. It returns "" for other programs, which may
// be older than the work tree.
func runRevision() string {
	program, err := os.Executable()
	// The temporary directory, and the build cache, where `go run` keeps programs.
	if err != nil || !strings.Contains(program, "/go-build") {
		return ""
	}
	_, source, _, ok := runtime.Caller(0)
	if !ok || !filepath.IsAbs(source) { // built with -trimpath
		return ""
	}
	out, err := exec.Command("git", "-C", filepath.Dir(source), "describe", "--always", "--exclude=*", "--abbrev=40", "--dirty").Output()
	if err != nil {
		return "" // no git, or not a repository of this user
	}
	return strings.TrimSpace(string(out))
}
