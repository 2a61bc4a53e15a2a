package buildinfo

import (
	"fmt"
	"strings"
)

// next is the number of the version that this source will be released as. packaging/packages.sh reads this line.
const next = "0.13.0"

// previousMinor is the second number of the last release.
const previousMinor = 12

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

// UserAgentPrefix and its version make the User-Agent of a command in the Docker part of the API.
const UserAgentPrefix = "ovnd/"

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

// IsBefore reports whether a version that a program reports is older than 0.minor and its previews. Programs up to 0.6
// may call themselves "dev". Any other text without a number is not a version of ovnd.
func IsBefore(version string, minor int) bool {
	var hasMajor, hasMinor int
	_, err := fmt.Sscanf(version, "%d.%d", &hasMajor, &hasMinor)
	return version == "dev" || err == nil && hasMajor == 0 && hasMinor < minor
}

// IsTooOld reports whether a version is older than the previous release, which is the oldest that runs beside this one.
func IsTooOld(version string) bool { return IsBefore(version, previousMinor) }

// TooOld returns the refusal of a node or guest of an old version. name is the subject of a sentence, such as "node n2".
// The text names both releases, because either program may print it.
func TooOld(name, version string) error {
	if version = Number(version); IsBefore(version, 1) {
		version = "0.6 or older" // it has reported only a commit, or nothing
	}
	return fmt.Errorf("%s runs ovnd %s, but 0.%d works only with 0.%d or later: %s", name, version, previousMinor+1, previousMinor, UpgradeStep())
}

// UpgradeStep returns the remedy for a node or guest that is too old.
func UpgradeStep() string {
	return fmt.Sprintf(`upgrade it to 0.%d first, or stop it with "ovnd down" and start it with 0.%d, which keeps its data`, previousMinor, previousMinor+1)
}

// CommandTooOld is [TooOld] for a command, which has no data and needs no step in between.
func CommandTooOld(version string) error {
	return fmt.Errorf("this command is ovnd %s, but the node runs 0.%d, which works only with 0.%d or later: install 0.%[2]d",
		Number(version), previousMinor+1, previousMinor)
}

// unreleased returns the version of a build without a tag.
func unreleased(commit string) string {
	if len(commit) < shortCommit {
		return next + "-dev"
	}
	return next + "-dev+" + commit[:shortCommit]
}
