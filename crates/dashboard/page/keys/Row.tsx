// One line of the tree, and how the keyboard moves between lines.

import type { ComponentChildren, VNode } from "preact";

type Props = {
  level: number;
  children: ComponentChildren;
  kind?: string;
  isSelected?: boolean;
  /** undefined: it is no folder. */
  isOpen?: boolean;
  onOpen?: (isOpen: boolean) => void;
  onChoose?: () => void;
};

const STEPS: Record<string, number> = {
  ArrowDown: 1,
  ArrowUp: -1,
  PageDown: 10,
  PageUp: -10,
  Home: -Infinity,
  End: Infinity,
};

export function Row({ level, children, kind = "", isSelected, isOpen, onOpen, onChoose }: Props): VNode {
  const onKeyDown = (event: KeyboardEvent): void => {
    if (event.ctrlKey || event.altKey || event.metaKey) return;
    const row = event.currentTarget as HTMLElement;
    const rows = Array.from(row.parentElement?.children ?? []) as HTMLElement[];
    const at = rows.indexOf(row);
    const step = event.key === "ArrowRight" && isOpen ? 1 : STEPS[event.key];
    if (step) rows[Math.max(0, Math.min(rows.length - 1, at + step))]?.focus();
    else if (event.key === "Enter" || event.key === " ") onChoose?.();
    else if (event.key === "ArrowRight") onOpen?.(true);
    else if (event.key !== "ArrowLeft" && event.key !== "Backspace") return;
    else if (isOpen) onOpen?.(false);
    else
      rows
        .slice(0, at)
        .findLast((other) => Number(other.ariaLevel) < level)
        ?.focus();
    event.preventDefault();
  };
  const onClick = (event: MouseEvent): void => {
    if ((event.target as Element).closest(".icon-right")) onOpen?.(!isOpen);
    else onChoose?.();
  };
  // The top of the tree is always a stop of the tab key, because the selected line may be hidden.
  return (
    <div
      role="treeitem"
      class={kind}
      style={{ "--level": level }}
      aria-level={level}
      aria-selected={isSelected}
      aria-expanded={isOpen}
      tabIndex={level === 1 || isSelected ? 0 : -1}
      onKeyDown={onKeyDown}
      onClick={onClick}
    >
      {children}
    </div>
  );
}
