package main

import (
	"os"
	"path/filepath"

	"github.com/ovnd/ovnd/bench"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/builds"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/compose"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/demo"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/entry"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/test"
	"github.com/ovnd/ovnd/internal/build/worker"
	"github.com/ovnd/ovnd/internal/diagnose/doctor"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/whoami"

	// These run before the large packages are initialized.
	_ "github.com/ovnd/ovnd/cmd/ovnd/internal/early"
	_ "github.com/ovnd/ovnd/internal/sandbox/early"
	_ "github.com/ovnd/ovnd/internal/sandbox/whoami/early"
)

// roles lists all roles. A process takes the first one that matches; roles for which
// tasks wait come first.
func roles() []role {
	return []role{
		{"init of a sandbox, ovnd-init", always, func() int { sandbox.MaybeInit(); return notThis }},
		{"what unpacks an image's layer, ovnd-unpack", always, func() int { image.MaybeUnpack(); return notThis }},
		{"what reads and writes a container's files, ovnd-files", always, func() int { containerfs.MaybeChild(); return notThis }},
		{"a build's worker for files, ovnd-build", always, func() int { worker.MaybeChild(); return notThis }},
		{"replacement for su, runuser, gosu, su-exec and setpriv in containers", always, func() int { container.MaybeStandIn(); return notThis }},
		{"doctor's child that tries namespaces, ovnd-doctor", always, func() int { doctor.MaybeProbe(); return notThis }},
		{"the built-in image ovnd/whoami", named(whoami.Name), func() int { return whoami.Main(os.Args[1:]) }},
		{"the demo's view from inside a task", firstArgs(demo.ProbeName), func() int { return test.Probe(os.Args[2:]) }},
		{"what cleans up after a killed test or demo, ovnd-swarm-guard", localswarm.IsGuard, localswarm.RunGuard},
		{"traffic and data planes of benchmarks", firstArgs(bench.ChildArgs...), func() int { bench.RunChild(); return notThis }},
		{"first process of a container", func() bool { return os.Getpid() == 1 }, entry.RunAsInit},
		{"the way to the machine's docker under ovnd test", func() bool { return named(compose.DockerName)() && compose.ForNextDocker(os.Args[1:]) }, compose.ExecNextDocker},
		{"Docker's CLI", named(compose.DockerName), func() int { return program(compose.NewDockerCommand).run(os.Args[1:]) }},
		{"Compose", named(compose.ComposeName), func() int { return program(compose.NewDockerCommand).run(compose.ConvertArgs(os.Args[1:])) }},
		{"the builds of Compose", named(compose.BuildxName), func() int { return program(builds.NewBuildxCommand).run(os.Args[1:]) }},
		{"node and command line", always, commandLine},
	}
}

func named(name string) func() bool {
	return func() bool { return filepath.Base(os.Args[0]) == name }
}

func firstArgs(want ...string) func() bool {
	return func() bool {
		if len(os.Args) <= len(want) {
			return false
		}
		for i, w := range want {
			if os.Args[1+i] != w {
				return false
			}
		}
		return true
	}
}
