// Package buildinfo tells the version of the running program.
package buildinfo

import (
	"regexp"
	"runtime/debug"
	"time"
)

const module = "github.com/ovnd/ovnd"

// pseudoVersion matches the end of a version that go made from a commit: its time and
// the first digits of its hash.
var pseudoVersion = regexp.MustCompile(`[-.](\d{14})-([0-9a-f]{12})(\+.*)?$`)

// Read returns the program's version, and the commit and its time if the build recorded them.
// The version is the module's tag, or else the next number with "-dev".
func Read() (version, commit, buildTime string) {
	info, ok := debug.ReadBuildInfo()
	if !ok || info.Main.Path != module { // the version of a program that embeds a node would pass for one of ovnd
		return unreleased(""), "", ""
	}
	if v := info.Main.Version; v != "" && v != "(devel)" {
		version = v[1:] // a module's version starts with v
	}
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			commit = s.Value
		case "vcs.time":
			buildTime = s.Value
		}
	}
	if commit == "" { // `go install` of a module has no repository to ask
		commit, buildTime = commitOf(version)
	}
	if version == "" || pseudoVersion.MatchString(version) {
		version = unreleased(commit)
	}
	return version, commit, buildTime
}

// commitOf returns the commit and its time from a version without a tag, or "".
func commitOf(version string) (commit, at string) {
	m := pseudoVersion.FindStringSubmatch(version)
	if m == nil {
		return "", ""
	}
	t, err := time.Parse("20060102150405", m[1])
	if err != nil {
		return "", ""
	}
	return m[2], t.Format(time.RFC3339)
}
