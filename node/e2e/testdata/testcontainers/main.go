// Command testcontainers uses the real testcontainers-go as a user's test does, with no settings of its own.
// TestTestcontainers runs it under `ovnd test`. It is a module of its own, so ovnd does not depend on the library.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"

	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/exec"
	"github.com/testcontainers/testcontainers-go/network"
	"github.com/testcontainers/testcontainers-go/wait"
)

func main() {
	ctx, image := context.Background(), os.Args[1]
	listening := wait.ForListeningPort("80/tcp").SkipInternalCheck() // which needs awk or bash in the image
	ready := testcontainers.WithWaitStrategy(listening, wait.ForHTTP("/").WithPort("80/tcp"))
	port := testcontainers.WithExposedPorts("80/tcp")

	plain := must(testcontainers.Run(ctx, image, port, ready))
	fmt.Println("on the default network:", get(must(plain.PortEndpoint(ctx, "80/tcp", "http"))))

	check(plain.CopyToContainer(ctx, []byte("copied"), "/note", 0o644))
	code, output, err := plain.Exec(ctx, []string{"cat", "/note"}, exec.Multiplexed())
	check(err)
	fmt.Printf("exec: %d %s\n", code, must(io.ReadAll(output)))

	fmt.Printf("built: %s\n", buildAndRead(ctx, image))

	own := must(network.New(ctx))
	named := must(testcontainers.Run(ctx, image, port, ready, network.WithNetwork([]string{"db"}, own)))
	fmt.Println("on its own network:", get(must(named.PortEndpoint(ctx, "80/tcp", "http"))))
	check(named.Terminate(ctx, testcontainers.StopTimeout(0)))
	check(own.Remove(ctx))
	fmt.Println("removed") // the first container stays, for ovnd to remove
}

// buildAndRead builds an image from a Dockerfile, and returns a file that its step has written.
func buildAndRead(ctx context.Context, base string) []byte {
	dir := must(os.MkdirTemp("", ""))
	defer os.RemoveAll(dir)
	check(os.WriteFile(dir+"/Dockerfile", []byte("ARG BASE\nFROM $BASE\nUSER app\nRUN echo as $(id -un) >/built\n"), 0o644))
	from := testcontainers.FromDockerfile{Context: dir, BuildArgs: map[string]*string{"BASE": &base}}
	built := must(testcontainers.Run(ctx, "", testcontainers.WithDockerfile(from)))
	file := must(built.CopyFileFromContainer(ctx, "/built"))
	text := must(io.ReadAll(file))
	check(file.Close())
	check(built.Terminate(ctx, testcontainers.StopTimeout(0)))
	return text
}

func get(url string) string {
	resp := must(http.Get(url))
	defer resp.Body.Close()
	return resp.Status
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
