package builds

import (
	"cmp"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"github.com/docker/cli/opts"
	"github.com/moby/buildkit/frontend/dockerui"
)

// A bakeTarget is the build of one image.
type bakeTarget struct {
	Context, Dockerfile, Target, Network, Call, Description string
	Contexts, Args, Labels                                  map[string]string
	Tags, Secret, SSH, Platforms, Ulimits, Output           []string
	Attest, Entitlements                                    []string
	Pull, Load                                              bool
	Push                                                    *bool // like Load it comes from --set; false also overrides Output

	Inline        string            `json:"dockerfile-inline"`
	CacheFrom     []string          `json:"cache-from"`
	CacheTo       []string          `json:"cache-to"`
	NoCache       bool              `json:"no-cache"`
	NoCacheFilter []string          `json:"no-cache-filter"`
	ShmSize       opts.MemBytes     `json:"shm-size"`
	ExtraHosts    map[string]string `json:"extra-hosts"`
}

// check refuses what the node's builder lacks, in the words of Compose.
func (t *bakeTarget) check() error {
	switch {
	case t.Call != "" && t.Call != "build":
		return errors.New("build --check is not supported: " + noChecks)
	case len(t.SSH) > 0:
		return errors.New("ssh: SSH agent forwarding is not supported: pass a key by secrets")
	case len(t.Platforms) > 1:
		return errors.New("platforms: ovnd builds for one platform: name it with the key platform of the service, or with bake's --set *.platform=PLATFORM")
	case slices.ContainsFunc(t.Attest, isEnabled):
		return errors.New("sbom and provenance: " + noAttestations)
	}
	return nil
}

func (t *bakeTarget) options(name, progress string) Options {
	// Compose escapes these two for the templates of bake files.
	unescape := strings.NewReplacer("$${", "${").Replace
	o := Options{
		Name: name, Context: cmp.Or(t.Context, "."), File: t.Dockerfile, Inline: unescape(t.Inline), Tags: t.Tags, Labels: pairs(t.Labels), Contexts: pairs(t.Contexts),
		Secrets: t.Secret, Ulimits: t.Ulimits, NoCacheStages: t.NoCacheFilter, CacheFrom: t.CacheFrom, Target: t.Target,
		Platforms: t.Platforms, Network: t.Network, NoCache: t.NoCache, Pull: t.Pull, ShmSize: int64(t.ShmSize), Progress: progress,
		Allow: t.Entitlements, Outputs: t.Output,
	}
	if o.File != "" && !filepath.IsAbs(o.File) && !strings.Contains(o.Context, "://") {
		o.File = filepath.Join(o.Context, o.File)
	}
	if o.File == filepath.Join(o.Context, dockerui.DefaultDockerfileName) {
		o.File = "" // the frontend also finds it in lower case
	}
	for _, arg := range pairs(t.Args) {
		o.Args = append(o.Args, unescape(arg))
	}
	for host, addrs := range t.ExtraHosts {
		for addr := range strings.SplitSeq(addrs, ",") {
			o.Hosts = append(o.Hosts, host+"="+addr)
		}
	}
	slices.Sort(o.Hosts)
	return o
}

// pairs returns the entries of a map as NAME=VALUE.
func pairs(m map[string]string) (list []string) {
	for name, value := range m {
		list = append(list, name+"="+value)
	}
	slices.Sort(list)
	return list
}
