#!/usr/bin/env bash
# github.com/mainflux/senml v1.0.1: Normalize adds a base value (`bv`) only to the record that contains it.
# According to RFC 8428, section 4.1, it applies to all following records, like the base name and base time.
# Normalize also writes the sums into its input pack, so normalizing the same pack again adds the base value
# twice. Both bugs produce wrong readings without an error.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
normalized once: pump/a 101, pump/b 2, pump/c 3
normalized again: pump/a 201, pump/b 2, pump/c 3
EOF
cat >main.go <<'EOF'
package main

import (
	"fmt"
	"strings"

	"github.com/mainflux/senml"
)

func main() {
	pack, err := senml.Decode([]byte(`[{"bn":"pump/","bt":1700000000,"bv":100,"n":"a","v":1},{"n":"b","t":1,"v":2},{"n":"c","t":2,"v":3}]`), senml.JSON)
	if err != nil {
		panic(err)
	}
	for _, times := range []string{"once", "again"} {
		normalized, err := senml.Normalize(pack)
		if err != nil {
			panic(err)
		}
		var values []string
		for _, r := range normalized.Records {
			values = append(values, fmt.Sprint(r.Name, " ", *r.Value))
		}
		fmt.Printf("normalized %s: %s\n", times, strings.Join(values, ", "))
	}
}
EOF
go mod init example.com/show >log 2>&1 && go get github.com/mainflux/senml@v1.0.1 >>log 2>&1 || { cat log; exit 1; }
go run -mod=mod . | tee got
diff want got && echo 'as described'
