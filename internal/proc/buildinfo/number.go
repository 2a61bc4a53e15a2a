package buildinfo

import (
	"fmt"
	"strings"
)

// next is the number of the version that this source will be released as.
const next = "0.13.0"

// releases has the numbers of the released commits. Their programs know only their commit, or call themselves a preview.
var releases = map[string]string{
	"5a7e056":  "0.1.0",
	"a5526c0":  "0.2.0",
	"69bd0b2":  "0.3.0",
	"3d3029a":  "0.4.0",
	"eb41d1d":  "0.5.0",
	"2993e20d": "0.6.0",
	"e057da1c": "0.7.0",
	"2223e8f5": "0.8.0",
	"c510f8b8": "0.9.0",
	"61ba51c1": "0.10.0",
	"47bbf25c": "0.11.0",
	"a5cecb77": "0.12.0",
}

// shortCommit is the number of digits by which a version names its commit.
const shortCommit = 7

// Number returns the number of a version that a node reports. It returns the text unchanged
// unless that is the version of a released commit.
func Number(version string) string {
	commit, _ := commitOf(version)
	if _, after, ok := strings.Cut(version, "-dev+"); ok {
		commit = after
	}
	if len(commit) < shortCommit || strings.HasSuffix(version, "+dirty") {
		return version
	}
	for release, number := range releases {
		if release[:shortCommit] == commit[:shortCommit] {
			return number
		}
	}
	return version
}

// IsBefore reports whether a version that a node reports is older than 0.minor and its previews. It is exact from 0.7
// on: earlier programs may not know their number.
func IsBefore(version string, minor int) bool {
	var hasMajor, hasMinor int
	_, _ = fmt.Sscanf(version, "%d.%d", &hasMajor, &hasMinor) // "dev" counts as 0.0
	return hasMajor == 0 && hasMinor < minor
}

// unreleased returns the version of a build without a tag.
func unreleased(commit string) string {
	if len(commit) < shortCommit {
		return next + "-dev"
	}
	return next + "-dev+" + commit[:shortCommit]
}
