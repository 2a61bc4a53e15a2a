package builds

import (
	"cmp"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/buildkit/session"
	"github.com/moby/buildkit/session/secrets/secretsprovider"
	"github.com/tonistiigi/go-csvvalue"

	"github.com/ovnd/ovnd/internal/build"
)

// Options are those of the command build, in its syntax.
type Options struct {
	Context, File string
	Inline        string // the Dockerfile's text, in place of File
	Name          string // tells its steps from those of other builds in the same progress; may be empty

	Tags, Args, Labels, Contexts, Secrets, Hosts, Ulimits []string
	Outputs, NoCacheStages, CacheFrom, CacheTo, Allow     []string
	Platforms                                             []string

	SecretValues map[string][]byte // in place of Secrets

	Target, Network, Progress  string
	Egress                     *string // nil: all hosts
	NoCache, Pull, Push, Quiet bool

	ShmSize, Memory, CPUShares, CPUPeriod, CPUQuota int64
}

// frontendOptions returns the options for BuildKit's frontend, except those of contexts.
func (o *Options) frontendOptions() map[string]string {
	attrs := map[string]string{
		"target": o.Target, "platform": o.platform(), "ulimit": strings.Join(o.Ulimits, ","), "cache-from": strings.Join(o.CacheFrom, ","),
	}
	for _, arg := range o.Args {
		name, value, given := strings.Cut(arg, "=")
		if !given {
			value, given = os.LookupEnv(name)
		}
		if given {
			attrs["build-arg:"+name] = value
		}
	}
	for _, label := range o.Labels {
		name, value, _ := strings.Cut(label, "=")
		attrs["label:"+name] = value
	}
	for name, n := range map[string]int64{"shm-size": o.ShmSize, "memory": o.Memory, "cpushares": o.CPUShares, "cpuperiod": o.CPUPeriod, "cpuquota": o.CPUQuota} {
		if n != 0 {
			attrs[name] = strconv.FormatInt(n, 10)
		}
	}
	switch {
	case o.NoCache:
		attrs["no-cache"] = ""
	case len(o.NoCacheStages) > 0:
		attrs["no-cache"] = strings.Join(o.NoCacheStages, ",")
	}
	if o.Pull {
		attrs["image-resolve-mode"] = "pull"
	}
	if o.Egress != nil {
		attrs[build.EgressArg] = *o.Egress
	}
	build.SetNetwork(attrs, o.Network, o.Hosts)
	return attrs
}

// platform returns all platforms that were asked for, so that the node refuses several.
func (o *Options) platform() string {
	var list []string
	for _, name := range o.Platforms {
		if strings.EqualFold(name, "local") {
			name = "linux/" + runtime.GOARCH
		}
		if !slices.Contains(list, name) {
			list = append(list, name)
		}
	}
	return strings.Join(list, ",")
}

// fields parses a flag's value of the form KEY=VALUE,KEY=VALUE.
func fields(flag, text string) (map[string]string, error) {
	list, err := csvvalue.Fields(text, nil)
	if err != nil {
		return nil, fmt.Errorf("--%s %s: %w", flag, text, err)
	}
	values := make(map[string]string)
	for _, field := range list {
		key, value, ok := strings.Cut(field, "=")
		if !ok {
			return nil, fmt.Errorf("--%s %s: want KEY=VALUE, not %q", flag, text, field)
		}
		values[strings.ToLower(strings.TrimSpace(key))] = value
	}
	return values, nil
}

func (o *Options) secrets() (session.Attachable, error) {
	if o.SecretValues != nil {
		return secretsprovider.FromMap(o.SecretValues), nil
	}
	var sources []secretsprovider.Source
	for _, text := range o.Secrets {
		f, err := fields("secret", text)
		if err != nil {
			return nil, err
		}
		s := secretsprovider.Source{ID: f["id"], FilePath: cmp.Or(f["src"], f["source"]), Env: f["env"]}
		if f["type"] == "env" {
			s.FilePath, s.Env = "", cmp.Or(s.Env, s.FilePath, s.ID)
		}
		sources = append(sources, s)
	}
	store, err := secretsprovider.NewStore(sources)
	if err != nil {
		return nil, fmt.Errorf("--secret: %w", err)
	}
	return secretsprovider.NewSecretProvider(store), nil
}
