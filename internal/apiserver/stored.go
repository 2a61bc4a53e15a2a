package apiserver

import (
	"context"
	"io"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model"
)

// StoredContainers manages the containers that clients create. They exist until they
// are removed, running or not. This package resolves names and ID prefixes: methods get
// whole IDs. Unless their comment says otherwise, methods accept stored containers
// only.
type StoredContainers interface {
	// CreateContainer stores a container without starting it. The error for a missing
	// image is of class not found, which makes clients pull the image.
	CreateContainer(ctx context.Context, req CreateContainer) (id string, warnings []string, err error)
	// StartContainer starts a container, and returns when its command runs.
	StartContainer(ctx context.Context, id string) error
	// RestartContainer stops the container if it runs, and starts it.
	RestartContainer(ctx context.Context, id string, opts model.StopOptions) error
	// RemoveContainer removes a container. One that is running is removed only with
	// force. If volumes is set, its anonymous volumes are removed too.
	RemoveContainer(ctx context.Context, id string, force, volumes bool) error
	RenameContainer(id, name string) error
	// UpdateContainer changes the restart policy and the limits that are set in the
	// request.
	UpdateContainer(id string, req container.UpdateConfig) (warnings []string, err error)
	// PauseContainer stops all processes of any container until UnpauseContainer is
	// called.
	PauseContainer(id string) error
	UnpauseContainer(id string) error
	// ResizeContainer sets the size of the terminal.
	ResizeContainer(id string, rows, columns uint16) error
	// AttachContainer returns the streams of the container's command. If the command is
	// not running yet, they begin with its start.
	AttachContainer(id string) (ContainerStreams, error)

	// These methods accept any container. The error for a missing file is of class not
	// found.

	StatFile(id, path string) (container.PathStat, error)
	// ArchiveFiles writes a file or directory as a tar stream.
	ArchiveFiles(ctx context.Context, id, path string, w io.Writer) error
	// ExtractFiles unpacks a tar stream into a directory. With keepKind it fails instead
	// of replacing a directory by a file, or a file by a directory.
	ExtractFiles(ctx context.Context, id, path string, r io.Reader, keepKind bool) error
	ExportFiles(ctx context.Context, id string, w io.Writer) error
	ChangedFiles(id string) ([]container.FilesystemChange, error)
	// CommitContainer creates an image from any container.
	CommitContainer(ctx context.Context, id string, req CommitContainer) (imageID string, err error)

	// ConnectContainer connects a stored container to a network.
	ConnectContainer(ctx context.Context, nw network.Network, id string, settings *network.EndpointSettings) error
	DisconnectContainer(ctx context.Context, nw network.Network, id string) error
	// RemoveLink removes the name alias by which the container finds another one.
	RemoveLink(id, alias string) error
}

// CreateContainer describes a container to create. None of its pointers and maps are
// nil.
type CreateContainer struct {
	Name       string // empty: the node chooses one
	Config     *container.Config
	HostConfig *container.HostConfig
	Networks   map[string]*network.EndpointSettings // by name or ID
}

// CommitContainer describes an image to create.
type CommitContainer struct {
	Repository, Tag string
	Author, Comment string
	Changes         []string // Dockerfile instructions
	Config          *container.Config
	Pause           bool
}

// ContainerStreams are the standard streams of a container's command.
type ContainerStreams interface {
	// Stdin returns the command's standard input, nil if it has none. Closing it is the
	// command's end of file if the container was created that way.
	Stdin() io.WriteCloser
	// Stdout and Stderr end with io.EOF when the command has ended. Stderr is nil with a
	// TTY.
	Stdout() io.Reader
	Stderr() io.Reader
	// Close closes the streams: pending reads return. The command continues.
	Close() error
}
