#!/usr/bin/env bash
# github.com/danielgtaylor/huma/v2 v2.39.1: parameters in an embedded struct of an unexported type are
# silently ignored. They are missing from the OpenAPI description and empty in every request. encoding/json
# accepts the exported fields of such a struct; huma accepts them only if the type is exported.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
ofQueue: 0 parameters described, the handler sees ""
OfQueue: 1 parameters described, the handler sees "orders"
EOF
cat >main.go <<'EOF'
package main

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
)

type ofQueue struct {
	Queue string `path:"queue"`
}

type OfQueue struct {
	Queue string `path:"queue"`
}

func main() {
	mux := http.NewServeMux()
	api := humago.New(mux, huma.DefaultConfig("queues", "1"))
	seen := ""
	huma.Register(api, huma.Operation{OperationID: "a", Method: "GET", Path: "/a/{queue}"}, func(_ context.Context, in *struct{ ofQueue }) (*struct{}, error) {
		seen = in.Queue
		return nil, nil
	})
	huma.Register(api, huma.Operation{OperationID: "b", Method: "GET", Path: "/b/{queue}"}, func(_ context.Context, in *struct{ OfQueue }) (*struct{}, error) {
		seen = in.Queue
		return nil, nil
	})
	for _, c := range []struct{ name, path string }{{"ofQueue", "/a"}, {"OfQueue", "/b"}} {
		mux.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", c.path+"/orders", nil))
		described := len(api.OpenAPI().Paths[c.path+"/{queue}"].Get.Parameters)
		fmt.Printf("%s: %d parameters described, the handler sees %q\n", c.name, described, seen)
	}
}
EOF
go mod init show >/dev/null 2>&1
go get github.com/danielgtaylor/huma/v2@v2.39.1 >/dev/null 2>&1
go mod tidy >/dev/null 2>&1
go run . | tee got
diff want got && echo 'as described'
