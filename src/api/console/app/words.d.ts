// Types of words.js.

export function bytes(count?: number | null): string;
export function number(count?: number | null): string;
export function counted(count: number, one: string, many?: string): string;
export function duration(seconds?: number | null): string;
export function ago(at: number, now?: number): string;
export function list(names: string[]): string;
export function option(name: string, value?: string | number | boolean | null): string[];
export function sh(strings: TemplateStringsArray, ...values: (string | number | boolean | string[])[]): string;
export function short(digest: string): string;
export function commandOf(kind: string): string;
export function shortened(text: string): string;
