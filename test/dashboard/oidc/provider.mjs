// Runs an OpenID Connect provider. Like Dex, it returns groups only for the groups scope.
// Usage: node provider.mjs ADDRESS REDIRECT_URI
import { createServer } from 'node:http'
import Provider from 'oidc-provider'

const [address, redirect] = process.argv.slice(2)
const provider = new Provider(`http://${address}`, {
  clients: [{ client_id: 'millrace', client_secret: 'secret', redirect_uris: [redirect] }],
  claims: { profile: ['preferred_username'], email: ['email'], groups: ['groups'] },
  features: { devInteractions: { enabled: false } }, // its pages load fonts from the internet
  findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id, preferred_username: id, groups: ['millrace-operator'] }) }),
})
const serve = provider.callback()

createServer(async (request, response) => {
  if (!request.url.startsWith('/interaction/')) return serve(request, response)
  const { params } = await provider.interactionDetails(request, response)
  const grant = new provider.Grant({ accountId: 'anna', clientId: 'millrace' })
  grant.addOIDCScope(params.scope)
  await provider.interactionFinished(request, response, { login: { accountId: 'anna' }, consent: { grantId: await grant.save() } })
}).listen(Number(address.split(':')[1]), '127.0.0.1', () => console.log('listening'))
