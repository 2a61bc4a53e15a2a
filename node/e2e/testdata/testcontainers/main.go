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

	own := must(network.New(ctx))
	named := must(testcontainers.Run(ctx, image, port, ready, network.WithNetwork([]string{"db"}, own)))
	fmt.Println("on its own network:", get(must(named.PortEndpoint(ctx, "80/tcp", "http"))))
	check(named.Terminate(ctx, testcontainers.StopTimeout(0)))
	check(own.Remove(ctx))
	fmt.Println("removed") // the first container stays, for ovnd to remove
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
