// Package builds has the commands build and bake, also as the plugin buildx that Compose runs. It is a client of
// BuildKit's API on the node, as Docker's buildx is.
package builds
