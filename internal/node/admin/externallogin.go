package admin

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
)

// externalUser returns the field ExternalUser of an encoded passwordLoginProof.
func externalUser(proof []byte) string {
	var decoded passwordLoginProof
	_ = json.Unmarshal(proof, &decoded) // roleOfUser rejects an invalid proof
	return decoded.ExternalUser
}

// currentProof returns the proof by which to authorize a request, or nil.
func (nc *NodeComponents) currentProof(ctx context.Context, in *adminauth.LoginSession, token string, isChange bool) []byte {
	if in.External == nil || nc.Users == nil {
		return in.Proof
	}
	return in.External.CurrentProof(token, nc.Users.Generation(externalUser(in.Proof)), isChange, func(request *adminauth.LoginRequest) ([]byte, error) {
		from := caller{remote: request.Remote}
		// A caller must not be able to cause an outage by canceling its request.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), adminauth.ExternalLoginInterval)
		defer cancel()
		proof, err := nc.verifyPassword(ctx, from.address(), request.User, []byte(request.Password))
		if _, isForbidden := errors.AsType[*adminapi.Failure](err); isForbidden || errors.Is(err, errBadCredentials) {
			return nil, nil
		}
		return proof, err
	})
}
