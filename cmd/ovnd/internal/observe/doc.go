// Package observe has the commands that show what a node does: capture, flows and ui.
package observe
