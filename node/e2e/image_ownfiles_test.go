package e2e

import (
	"archive/tar"
	"os"
	"path/filepath"
	"strings"
	"testing"

	buildkit "github.com/moby/buildkit/client"
	"github.com/moby/moby/client"
	"github.com/tonistiigi/fsutil"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// testOwnFilesStayOut builds, with each kind of client, in a workspace that has a state directory and a cache.
func testOwnFilesStayOut(t *testing.T, n *node) {
	const dockerfile, want = "FROM BASE\nCOPY . /\n", "builds/ 755 0:0\nbuilds/ovnd-build-linux.sh 644 0:0 1\nmixed/ 755 0:0\nmixed/mine 644 0:0 1"
	dir := newContext(t, dockerfile, map[string]string{
		".dockerignore": "Dockerfile\n.dockerignore", "mixed/mine": "1", "builds/ovnd-build-linux.sh": "1", ".ovnd-unpacked-1/closed": "1", "ovnd/test/images/references.json": "1",
	})
	if err := os.Chmod(filepath.Join(dir, ".ovnd-unpacked-1/closed"), 0); err != nil {
		t.Fatal(err)
	}
	n.wantResult(n.runOther("sh", "-ec", `cd "$1"; mkdir "$2/state"; cp -R lock machine.json swarm "$2/state"; cp -R "$2"/state/* "$2/mixed"`, "sh", n.stateDir, dir), 0)
	n.must("build", "-t", "by-ovnd", dir)
	n.wantListing("by-ovnd", want)

	ctx, node := buildkitClient(t, n)
	files, err := fsutil.NewFS(dir)
	if err == nil {
		_, err = node.Solve(ctx, nil, buildkit.SolveOpt{
			Frontend: "dockerfile.v0", LocalMounts: map[string]fsutil.FS{"context": files, "dockerfile": files},
			Exports: []buildkit.ExportEntry{{Type: "moby", Attrs: map[string]string{"name": "by-session"}}},
		}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	n.wantListing("by-session", want)

	postBuild(t, n, dockerfile, client.ImageBuildOptions{Tags: []string{"by-archive"}},
		tar.Header{Typeflag: tar.TypeDir, Name: "builds", Mode: 0o755}, tar.Header{Typeflag: tar.TypeReg, Name: "builds/ovnd-build-linux.sh", Mode: 0o644},
		tar.Header{Typeflag: tar.TypeDir, Name: "mixed", Mode: 0o755}, tar.Header{Typeflag: tar.TypeReg, Name: "mixed/mine", Mode: 0o644},
		tar.Header{Typeflag: tar.TypeReg, Name: "ovnd/test/images/references.json", Mode: 0o644},
		tar.Header{Typeflag: tar.TypeReg, Name: strings.Repeat("mixed/.ovnd-unpacked-1/", 200) + "copy of a copy", Mode: 0o644})
	n.wantListing("by-archive", want)

	n.must("build", "--build-context", "state="+filepath.Join(dir, "state"), newContext(t, "FROM scratch\nCOPY --from=state swarm/ovnd-node.json /", nil))
}

// TestStateInLowerLayer: a state directory has come with the image of ovnd's container. overlayfs renames none of its
// directories.
func TestStateInLowerLayer(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := testUser(t, "Dockerfile", "FROM "+buildImage+"\nRUN --mount=type=cache,target=/c touch /c/cached /built")
	n.env = append(n.env, "OVND_IMAGE_KIND=copy")
	n.wantResult(n.onMachine(`mkdir l u w m app; mv Dockerfile app; export OVND_STATE_DIR=~/l/s
		ovnd compose ls; ovnd image load -i "$1"; ovnd build -q -t app app; ovnd volume create data; ovnd container create --name old app true; ovnd down
		rm l/s/images/layers-copy/*/bin/busybox
		busybox mount -t overlay overlay -o userxattr,lowerdir=l,upperdir=u,workdir=w m; OVND_STATE_DIR=~/m/s
		ovnd compose ls; ovnd image load -i "$1"; ovnd container run --pull never --rm app ls /built
		ovnd container rm old; ovnd volume rm data; ovnd builder prune -af; ovnd image prune -af
		echo left: $(find m/s -name _data -o -name cached -o -name built -o -name busybox).`, buildBase(t, buildImage)), 0, "^/built$", `^left: \.$`)
}

// TestVolumesOnDataDisk: the disk of the volumes outlives its machine, and a restore fills a new one.
func TestVolumesOnDataDisk(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := testUser(t)
	n.wantResult(n.onMachine(`mkdir -m 700 s s/volumes; up() { ovnd up --advertise-addr 127.0.0.2 "$@" >/dev/null; }
		keepVolumes() { find s -mindepth 1 -maxdepth 1 ! -name volumes -exec chmod -R u+rwx {} + -exec rm -r {} +; }
		busybox mount -t tmpfs disk s/volumes
		up; ovnd volume create data; echo kept >s/volumes/data/_data/rows; ovnd down
		keepVolumes
		up; ovnd image load -i "$1"; ovnd service create -q --stop-grace-period 0s --mount src=data,dst=/data "$2" sleep 999
		ovnd swarm backup --volumes saved; ovnd down; rm -r s/volumes/data; keepVolumes
		up --restore saved; cat s/volumes/data/_data/rows`, buildBase(t, buildImage), buildImage), 0, "^kept$")
}
