// Package cli has what all commands share: streams and global flags, the clients of the API, the layout of
// help texts, and the wording of errors and warnings.
package cli
