package docker

import (
	"runtime"
	"time"

	"github.com/docker/cli/cli/version"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// guestPlatform is the name of a server that has only the calls of guests.
const guestPlatform = "ovnd guest"

// versionTemplate is the output format of `version` without --format.
const versionTemplate = `{{with .Client}}Client: ovnd
 Version:	{{.Version}}
 API version:	{{.APIVersion}}{{if ne .APIVersion .DefaultAPIVersion}} (downgraded from {{.DefaultAPIVersion}}){{end}}
 Go version:	{{.GoVersion}}
 Git commit:	{{.GitCommit}}
 Built:	{{.BuildTime}}
 OS/Arch:	{{.Os}}/{{.Arch}}
{{- end}}{{with .Server}}

Server: {{.Platform.Name}}
{{- if eq .Platform.Name "` + guestPlatform + `"}}
 Version:	{{.Version}}
{{- else}}
 Node:
  Version:	{{.Version}}
  API version:	{{.APIVersion}} (minimum version {{.MinAPIVersion}})
  Go version:	{{.GoVersion}}
  Git commit:	{{.GitCommit}}
  Built:	{{index (index .Components 0).Details "BuildTime"}}
  OS/Arch:	{{.Os}}/{{.Arch}}
{{- end}}{{end}}`

// adoptVersion makes Docker's `version` show this program's version.
func (d *dockerCLI) adoptVersion(cmd *cobra.Command) {
	cmd.Short = "Show the version of this program and of the node"
	cmd.Example = `  ovnd version --format '{{.Server.Version}}'`
	before(cmd, func(cmd *cobra.Command, _ []string) error {
		d.c.AcceptOldNode()
		// Client and node agree on a version of the API. If the node does not answer,
		// the command reports that below its own version.
		_, _ = d.client.Ping(cmd.Context(), client.PingOptions{NegotiateAPIVersion: true})
		version.Version, version.GitCommit, version.BuildTime = buildinfo.Read()
		if cmd.Flags().Changed("format") {
			return nil
		}
		return cmd.Flags().Set("format", versionTemplate)
	})
}

// A clientVersion is the part of `info` about this program.
type clientVersion struct {
	Version           string `json:"Version,omitempty"`
	APIVersion        string `json:"ApiVersion,omitempty"`
	DefaultAPIVersion string `json:"DefaultAPIVersion,omitempty"`
	GitCommit         string `json:"GitCommit,omitempty"`
	GoVersion         string `json:"GoVersion,omitempty"`
	Os                string `json:"Os,omitempty"`
	Arch              string `json:"Arch,omitempty"`
	BuildTime         string `json:"BuildTime,omitempty"`
}

func clientInfo() clientVersion {
	version, commit, built := buildinfo.Read()
	if t, err := time.Parse(time.RFC3339Nano, built); err == nil {
		built = t.Format(time.ANSIC)
	}
	return clientVersion{
		Version: version, DefaultAPIVersion: client.MaxAPIVersion, GitCommit: commit, GoVersion: runtime.Version(),
		Os: runtime.GOOS, Arch: runtime.GOARCH, BuildTime: built,
	}
}
