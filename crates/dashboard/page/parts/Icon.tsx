import type { VNode } from "preact";

const PATHS = {
  right: "M6 3.5 10.5 8 6 12.5",
  left: "M10 3.5 5.5 8l4.5 4.5",
  folder: "M1.75 4.25a1 1 0 0 1 1-1H6L7.5 5h5.75a1 1 0 0 1 1 1v6a1 1 0 0 1-1 1H2.75a1 1 0 0 1-1-1z",
  key: "M7.2 8.8a3 3 0 1 1-4.2 4.2 3 3 0 0 1 4.2-4.2l6.3-6.3M11 5l2 2",
  cluster: "M6 2h4v4H6zM1.5 10h4v4h-4zM10.5 10h4v4h-4zM7 6l-3 4M9 6l3 4M5.5 12h5",
  load: "M1.5 9h3l2-6 3 10 2-4h3",
  lock: "M3 7h10v7H3zM5.5 7V4.5a2.5 2.5 0 0 1 5 0V7",
  lease: "M3.5 2h9M3.5 14h9M5 2v3l6 6v3M11 2v3l-6 6v3",
  user: "M8 2a2.75 2.75 0 1 0 0 5.5A2.75 2.75 0 0 0 8 2M2.5 14a5.5 4.5 0 0 1 11 0",
  past: "M2.2 9.5A6 6 0 1 0 2.8 5M2.3 2v3.3h3.3M8 5v3.3l2.2 1.4",
  terminal: "M2.5 4l4 4-4 4M8.5 12.5h5",
  copy: "M5.5 5.5h8v8h-8zM10.5 3.5v-1h-8v8h1",
  info: "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5M8 7.5V11M8 5v.1",
  question: "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5M6.2 6.4A1.8 1.8 0 1 1 8 8.2v.8M8 11.3v.1",
  undo: "M5.5 3 2.5 6l3 3M2.5 6H10a3.5 3.5 0 0 1 0 7H7",
  download: "M8 2v8M4.75 7 8 10.25 11.25 7M2.5 13.5h11",
  upload: "M8 10.5v-8M4.75 5.5 8 2.25l3.25 3.25M2.5 13.5h11",
  show: "M1.5 8Q4 3.5 8 3.5T14.5 8Q12 12.5 8 12.5T1.5 8M8 6.25a1.75 1.75 0 1 0 0 3.5 1.75 1.75 0 0 0 0-3.5",
  hide: "M1.5 8Q4 3.5 8 3.5T14.5 8Q12 12.5 8 12.5T1.5 8M3 13.5l10-11",
  edit: "M2.5 13.5l.75-3.25 7.5-7.5 2.5 2.5-7.5 7.5zM9.25 4.25l2.5 2.5",
  delete: "M2.5 4.5h11M6 4.5v-2h4v2M4 4.5l.5 9h7l.5-9",
  plus: "M8 3v10M3 8h10",
  check: "M3 8.5 6.5 12 13 4.5",
  alert: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.1",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }): VNode {
  return (
    <svg class={`icon icon-${name}`} viewBox="0 0 16 16" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
