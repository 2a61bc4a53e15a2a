package model

import "strings"

// The images that every node has built in. Only services can run them.
const (
	// ImageHost runs a program of the node: "host COMMAND", or "host/NAME".
	ImageHost = "host"
	// ImageWhoami is a small web server.
	ImageWhoami = "ovnd/whoami"
	// ImageSidecar stands for an application beside a node or guest, in its network namespace. The node starts only an
	// idle process for such a task. If the node may create a TUN device in that namespace, the application uses the
	// device; otherwise the node forwards the endpoint's ports to the application.
	ImageSidecar = "ovnd/sidecar"
)

// IsBuiltInImage reports whether a repository's short name, without "docker.io/", is that of a built-in image.
func IsBuiltInImage(name string) bool {
	return name == ImageHost || name == ImageWhoami || name == ImageSidecar || strings.HasPrefix(name, ImageHost+"/")
}
