#!/usr/bin/env bash
# github.com/grafana/grafana-foundation-sdk/go v0.0.22: UnmarshalJSONStrict returns a non-nil error for a
# valid dashboard. The error is an empty list with an empty message. Code that uses the usual `err != nil`
# check rejects every dashboard.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
title "Broker": error is nil false, text ""
EOF
cat >main.go <<'EOF'
package main

import (
	"encoding/json"
	"fmt"
	"log"

	"github.com/grafana/grafana-foundation-sdk/go/dashboard"
)

func main() {
	made, err := dashboard.NewDashboardBuilder("Broker").Uid("broker").Build()
	if err != nil {
		log.Fatal(err)
	}
	text, err := json.Marshal(made)
	if err != nil {
		log.Fatal(err)
	}
	var read dashboard.Dashboard
	err = read.UnmarshalJSONStrict(text)
	fmt.Printf("title %q: error is nil %v, text %q\n", *read.Title, err == nil, fmt.Sprint(err))
}
EOF
go mod init show >/dev/null 2>&1
go get github.com/grafana/grafana-foundation-sdk/go@v0.0.22 >/dev/null 2>&1
go mod tidy >/dev/null 2>&1
go run . | tee got
diff want got && echo 'as described'
