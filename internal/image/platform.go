package image

import (
	"fmt"
	"runtime"
	"slices"
	"strings"

	"github.com/containerd/platforms"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sys/cpu"
)

// Platform returns the platform in the image's configuration.
func (img *Image) Platform() ocispec.Platform { return configPlatform(img.Config) }

func configPlatform(c *v1.ConfigFile) ocispec.Platform {
	return ocispec.Platform{OS: c.OS, Architecture: c.Architecture, Variant: c.Variant}
}

// platform returns the platform that the options ask for.
func (o *PullOptions) platform() ocispec.Platform {
	native := o.Architecture == runtime.GOARCH && o.Variant == ""
	if o.Architecture == "" || native {
		return platforms.DefaultSpec()
	}
	return platforms.Normalize(ocispec.Platform{OS: "linux", Architecture: o.Architecture, Variant: o.Variant})
}

// choose returns the image for the options' platform from an index. Like Docker, it prefers the image that runs on all CPUs of
// the architecture. It takes another variant only if this CPU can run it.
func (o *PullOptions) choose(index []v1.Descriptor) (v1.Descriptor, error) {
	want := o.platform()
	tries := []ocispec.Platform{want}
	if want.Architecture == "amd64" && want.Variant == "" && runtime.GOARCH == "amd64" {
		want.Variant = fmt.Sprintf("v%d", processorLevel())
		tries = append(tries, want)
	}
	for _, p := range tries {
		wanted := platforms.Only(p)
		fitting := slices.DeleteFunc(slices.Clone(index), func(d v1.Descriptor) bool {
			return d.Platform == nil || d.Platform.Architecture != p.Architecture || !wanted.Match(specOf(d.Platform))
		})
		if len(fitting) > 0 {
			return slices.MinFunc(fitting, func(a, b v1.Descriptor) int {
				switch {
				case wanted.Less(specOf(a.Platform), specOf(b.Platform)):
					return -1
				case wanted.Less(specOf(b.Platform), specOf(a.Platform)):
					return 1
				}
				return 0
			}), nil
		}
	}
	return v1.Descriptor{}, fmt.Errorf("there is no image for %s, only for %s", platforms.Format(tries[0]), platformNames(index))
}

func specOf(p *v1.Platform) ocispec.Platform {
	return platforms.Normalize(ocispec.Platform{OS: p.OS, Architecture: p.Architecture, Variant: p.Variant, OSVersion: p.OSVersion})
}

func platformNames(index []v1.Descriptor) string {
	var names []string
	for _, d := range index {
		if d.Platform != nil && d.Platform.OS != unknownOS {
			names = append(names, d.Platform.String())
		}
	}
	return strings.Join(names, ", ")
}

// formatPlatforms lists platforms for a message, each once.
func formatPlatforms(list []ocispec.Platform) string {
	var names []string
	for _, p := range list {
		if p.OS != unknownOS {
			names = append(names, platforms.Format(p))
		}
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), ", ")
}

// processorLevel returns the newest x86-64 level whose instructions this CPU has. It does not check instructions that always
// come with the checked ones.
func processorLevel() int {
	x := &cpu.X86
	switch {
	case !x.HasCX16 || !x.HasPOPCNT || !x.HasSSE42:
		return 1
	case !x.HasAVX2 || !x.HasBMI1 || !x.HasBMI2 || !x.HasFMA:
		return 2
	case !x.HasAVX512BW || !x.HasAVX512CD || !x.HasAVX512DQ || !x.HasAVX512VL:
		return 3
	}
	return 4
}
