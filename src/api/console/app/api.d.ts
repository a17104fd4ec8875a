// Types of api.js. Callers declare the type of each response.

export interface Problem {
  status?: number;
  message: string;
  next?: string;
  code?: string;
}

export interface Live<T> {
  data?: T;
  at?: number;
  problem?: Problem;
  again(): void;
}

export const registryUrl: URL;
export const ONLY_NEW: Record<string, string>;
export function named(name: string): string;
export function basicAuth(name: string, password: string): Record<string, string>;
export function collectEffects(): () => string[];
export function call<T = unknown>(method: string, path: string, body?: unknown, headers?: Record<string, string>, timeoutMs?: number): Promise<T>;
export function useLive<T = unknown>(path: string | false | null | undefined, intervalMs?: number, timeoutMs?: number): Live<T>;
