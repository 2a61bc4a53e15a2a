// Package observe has the commands that show what a node does: status, capture and ui.
package observe
