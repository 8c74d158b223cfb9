// The signed-in user and role. Views hide the actions that the role does not permit.
import type { Schema } from './client'
import { useData } from './data'

export type Role = 'viewer' | 'operator' | 'admin'

export type Me = Schema<'Me'>

const ranks: Role[] = ['viewer', 'operator', 'admin']

export function useHasRole(): (role: Role) => boolean {
  const { data } = useData<Me>('me')
  return (role) => data !== undefined && ranks.indexOf(data.role as Role) >= ranks.indexOf(role)
}
