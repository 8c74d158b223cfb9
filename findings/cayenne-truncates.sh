#!/usr/bin/env bash
# github.com/TheThingsNetwork/go-cayenne-lib v1.2.0: the encoder truncates instead of rounding. A value that
# the format can represent exactly can be decoded one step too low, and some values drop further when a
# gateway decodes and re-encodes them.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
0.29 V: 0.28 0.28 0.28
0.58 V: 0.57 0.56 0.56
EOF
cat >main.go <<'EOF'
package main

import (
	"bytes"
	"fmt"

	cayenne "github.com/TheThingsNetwork/go-cayenne-lib"
)

type reading struct {
	cayenne.UplinkTarget
	volts float64
}

func (r *reading) AnalogInput(_ uint8, value float64) { r.volts = value }

func main() {
	for _, volts := range []float64{0.29, 0.58} {
		fmt.Print(volts, " V:")
		r := reading{volts: volts}
		for range 3 {
			e := cayenne.NewEncoder()
			e.AddAnalogInput(1, r.volts)
			if err := cayenne.NewDecoder(bytes.NewReader(e.Bytes())).DecodeUplink(&r); err != nil {
				panic(err)
			}
			fmt.Print(" ", r.volts)
		}
		fmt.Println()
	}
}
EOF
go mod init example.com/show >log 2>&1 && go get github.com/TheThingsNetwork/go-cayenne-lib@v1.2.0 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . | tee got
diff want got && echo 'as described'
