package builds

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/docker/cli/cli/command"
	buildkit "github.com/moby/buildkit/client"
	"github.com/moby/buildkit/exporter/containerimage/exptypes"
	"github.com/moby/moby/api/types/jsonstream"
	"github.com/moby/moby/client"
	"github.com/moby/moby/client/pkg/jsonmessage"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/build"
)

// Metadata describes the result of a build, as the file of buildx's --metadata-file does.
type Metadata map[string]string

// imageID is empty if the build has made no image.
func (m Metadata) imageID() string { return m[exptypes.ExporterImageConfigDigestKey] }

// outputs say where the result of a build goes. An image goes to the node first, and is pushed or saved from there.
type outputs struct {
	exports      []buildkit.ExportEntry
	toImage      bool
	tags, toPush []string
	archives     []string
	stdout       io.Writer
}

// outputs returns an image as the only output, unless --output says otherwise.
func (o *Options) outputs(stdout io.Writer) (*outputs, error) {
	out := &outputs{toImage: len(o.Outputs) == 0 || o.Push, tags: slices.Clone(o.Tags), stdout: stdout}
	for _, text := range o.Outputs {
		if err := out.add(text, o.Tags); err != nil {
			return nil, err
		}
	}
	if o.Push {
		if out.toPush = out.tags; len(out.tags) == 0 {
			return nil, errNoTag
		}
	}
	if out.toImage {
		out.exports = append(out.exports, buildkit.ExportEntry{Type: build.ImageExporter, Attrs: map[string]string{"name": strings.Join(out.tags, ",")}})
	}
	return out, nil
}

var errNoTag = errors.New("an image needs a tag to be pushed, such as REGISTRY/NAME:TAG")

// add adds one value of --output.
func (out *outputs) add(text string, tags []string) (err error) {
	f := map[string]string{"type": buildkit.ExporterLocal, "dest": text}
	if text == "-" {
		f["type"] = buildkit.ExporterTar
	} else if strings.Contains(text, "=") {
		if f, err = fields("output", text); err != nil {
			return err
		}
	}
	switch kind, dest := f["type"], f["dest"]; {
	case kind == "cacheonly":
	case kind == buildkit.ExporterLocal && dest != "":
		out.exports = append(out.exports, buildkit.ExportEntry{Type: kind, OutputDir: dest})
	case kind == buildkit.ExporterTar:
		out.exports = append(out.exports, buildkit.ExportEntry{Type: kind, Output: func(map[string]string) (io.WriteCloser, error) { return create(dest, out.stdout) }})
	case slices.Contains([]string{buildkit.ExporterDocker, buildkit.ExporterOCI, buildkit.ExporterImage, "registry"}, kind):
		err = out.addImage(f, tags)
	default:
		err = errors.New("want DIRECTORY, type=local,dest=DIRECTORY, or one of the types tar, docker, oci, image, registry and cacheonly")
	}
	if err != nil {
		return fmt.Errorf("--output %s: %w", text, err)
	}
	return nil
}

func (out *outputs) addImage(f map[string]string, tags []string) error {
	for _, key := range slices.Sorted(maps.Keys(f)) {
		isDefault := f[key] == "true" && slices.Contains([]string{"tar", "oci-mediatypes"}, key)
		if !isDefault && !slices.Contains([]string{"type", "dest", "name", "push"}, key) {
			return fmt.Errorf("an image output supports only dest, name and push: leave %s out", key)
		}
	}
	out.toImage = true
	if len(tags) == 0 && f["name"] != "" { // as in buildx, --tag wins
		tags = strings.Split(f["name"], ",")
		out.tags = append(out.tags, tags...)
	}
	if f["dest"] != "" || f["type"] == buildkit.ExporterOCI {
		dest := cmp.Or(f["dest"], "-")
		if dest == "-" && cli.TerminalFile(cli.Underlying(out.stdout)) != nil {
			return errors.New("the archive would go to the terminal: add dest=FILE")
		}
		out.archives = append(out.archives, dest)
	}
	push, err := strconv.ParseBool(cmp.Or(f["push"], strconv.FormatBool(f["type"] == "registry")))
	switch {
	case err != nil:
		return errors.New("want push=true or push=false")
	case push && len(tags) == 0:
		return errNoTag
	case push:
		out.toPush = append(out.toPush, tags...)
	}
	return nil
}

// withoutPush changes values of --output so that they push nothing.
func withoutPush(values []string) (changed []string) {
	for _, text := range values {
		if strings.Contains(text, "=") { // otherwise it is a directory
			text += ",push=false"
		}
		changed = append(changed, text)
	}
	return changed
}

// deliver saves and pushes the image of a build. The digest in built becomes the registry's.
func (out *outputs) deliver(ctx context.Context, api client.APIClient, caller *callerConfig, built Metadata, progress io.Writer) error {
	names := strings.Split(cmp.Or(built[exptypes.ExporterImageNameKey], built.imageID()), ",")
	for _, dest := range out.archives {
		if err := out.save(ctx, api, names, dest); err != nil {
			return fmt.Errorf("write the image to %s: %w", dest, err)
		}
	}
	for _, tag := range out.toPush {
		pushed, err := push(ctx, api, caller, tag, progress)
		if err != nil {
			return fmt.Errorf("push %s: %w", tag, err)
		}
		built[exptypes.ExporterImageDigestKey] = pushed
	}
	return nil
}

// save writes an archive, which has both Docker's layout and OCI's.
func (out *outputs) save(ctx context.Context, api client.APIClient, names []string, dest string) error {
	archive, err := api.ImageSave(ctx, names)
	if err != nil {
		return err
	}
	defer archive.Close() //nolint:errcheck // it was only read
	file, err := create(dest, cli.Underlying(out.stdout))
	if err != nil {
		return err
	}
	_, err = io.Copy(file, archive)
	return errors.Join(err, file.Close())
}

// push pushes an image, and returns the digest of its manifest.
func push(ctx context.Context, api client.APIClient, caller *callerConfig, tag string, progress io.Writer) (string, error) {
	login, err := command.RetrieveAuthTokenFromImage(caller.file, tag)
	if err != nil {
		return "", err
	}
	messages, err := api.ImagePush(ctx, tag, client.ImagePushOptions{RegistryAuth: login})
	if err != nil {
		return "", err
	}
	defer messages.Close() //nolint:errcheck // it was only read
	var result struct{ Digest string }
	err = jsonmessage.DisplayJSONMessagesStream(messages, progress, 0, false, func(m jsonstream.Message) {
		_ = json.Unmarshal(*m.Aux, &result) // other messages have no digest
	})
	return result.Digest, err
}

// writeJSON writes the file of --metadata-file, unless its path is empty.
func writeJSON(path string, metadata any) error {
	text, err := json.MarshalIndent(metadata, "", "  ")
	if err != nil || path == "" {
		return err
	}
	return os.WriteFile(path, text, 0o644)
}

type nopCloser struct{ io.Writer }

func (nopCloser) Close() error { return nil }

func create(path string, stdout io.Writer) (io.WriteCloser, error) {
	if path == "" || path == "-" {
		return nopCloser{stdout}, nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	return os.Create(path)
}
