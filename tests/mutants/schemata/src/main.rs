//! Mutant schemata: writes all mutants of some files into one program, each behind a switch. It is
//! built once, and not once for each mutant. `MUTANT=7` switches on the seventh of the list.
//!
//! ```sh
//! schemata MUTANTS.json FOLDER SKIPPED
//! ```
//!
//! `MUTANTS.json` comes from `cargo mutants --list --json`. The files in `FOLDER` are rewritten, and
//! lose their comments. `SKIPPED` has the numbers of the mutants that do not compile. Prints the
//! numbers of those that it wrote.
//!
//! Left out: mutants in constants, in conditions with `let`, and fields that are deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;
use std::{env, fs};

use proc_macro2::Span;
use serde::Deserialize;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::visit_mut::{self, VisitMut};
use syn::{Arm, BinOp, Block, Expr, ExprLet, ImplItemFn, ItemConst, ItemFn, ItemMod, parse_quote};

/// Line and column, both from 1 on.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    line: usize,
    column: usize,
}

impl Place {
    fn of(span: Span) -> Self {
        let start = span.start();
        Self { line: start.line, column: start.column + 1 }
    }
}

#[derive(Deserialize)]
struct Range {
    start: Place,
}

/// As `cargo mutants` lists it.
#[derive(Deserialize)]
struct Listed {
    file: String,
    genre: String,
    replacement: String,
    span: Range,
}

/// The mutants of one file by their place, with their numbers.
type Mutants<'a> = BTreeMap<Place, Vec<(u32, &'a Listed)>>;

struct Rewrite<'a> {
    mutants: Mutants<'a>,
    written: BTreeSet<u32>,
}

impl<'a> Rewrite<'a> {
    fn at(&self, span: Span, genre: &str) -> Vec<(u32, &'a Listed)> {
        let here = self.mutants.get(&Place::of(span)).into_iter().flatten();
        here.filter(|(_, mutant)| mutant.genre == genre).copied().collect()
    }

    /// Lets a function return other values at once.
    fn function(&mut self, block: &mut Block) {
        let Some(first) = block.stmts.first() else { return };
        let mutants = self.at(first.span(), "FnValue");
        let mut begin = Vec::new();
        for (number, mutant) in mutants {
            if let Ok(value) = syn::parse_str::<Expr>(&mutant.replacement) {
                begin.push(parse_quote!(if crate::mutant(#number) { return #value; }));
                self.written.insert(number);
            }
        }
        block.stmts.splice(0..0, begin);
    }

    /// The other forms of an expression whose operands were rewritten already.
    fn others(&self, expr: &Expr) -> Vec<(u32, Expr)> {
        let other = |(number, mutant): (u32, &Listed)| {
            let other = match expr {
                Expr::Binary(binary) => {
                    let op = syn::parse_str::<BinOp>(&mutant.replacement).ok()?;
                    Expr::Binary(syn::ExprBinary { op, ..binary.clone() })
                }
                Expr::Unary(unary) => (*unary.expr).clone(),
                _ => return None,
            };
            Some((number, other))
        };
        let mutants = match expr {
            Expr::Binary(binary) => self.at(binary.op.span(), "BinaryOperator"),
            Expr::Unary(unary) => self.at(unary.op.span(), "UnaryOperator"),
            _ => Vec::new(),
        };
        mutants.into_iter().filter_map(other).collect()
    }
}

impl VisitMut for Rewrite<'_> {
    fn visit_item_const_mut(&mut self, _: &mut ItemConst) {}

    fn visit_item_mod_mut(&mut self, module: &mut ItemMod) {
        if module.ident != "tests" {
            visit_mut::visit_item_mod_mut(self, module);
        }
    }

    fn visit_item_fn_mut(&mut self, function: &mut ItemFn) {
        if function.sig.constness.is_none() {
            visit_mut::visit_item_fn_mut(self, function);
            self.function(&mut function.block);
        }
    }

    fn visit_impl_item_fn_mut(&mut self, function: &mut ImplItemFn) {
        if function.sig.constness.is_none() {
            visit_mut::visit_impl_item_fn_mut(self, function);
            self.function(&mut function.block);
        }
    }

    fn visit_arm_mut(&mut self, arm: &mut Arm) {
        let guard = arm.guard.as_ref().filter(|(_, guard)| !has_let(guard));
        let mutants = guard.map(|(_, guard)| self.at(guard.span(), "MatchArmGuard"));
        visit_mut::visit_arm_mut(self, arm);
        let Some((_, guard)) = &mut arm.guard else { return };
        for (number, mutant) in mutants.into_iter().flatten() {
            **guard = if mutant.replacement == "true" {
                parse_quote!((crate::mutant(#number) || (#guard)))
            } else {
                parse_quote!((!crate::mutant(#number) && (#guard)))
            };
            self.written.insert(number);
        }
    }

    fn visit_expr_mut(&mut self, expr: &mut Expr) {
        visit_mut::visit_expr_mut(self, expr);
        if has_let(expr) {
            return; // it cannot stand in parentheses
        }
        for (number, other) in self.others(expr) {
            *expr = parse_quote!((if crate::mutant(#number) { #other } else { #expr }));
            self.written.insert(number);
        }
    }
}

/// Does a condition bind names?
fn has_let(expr: &Expr) -> bool {
    struct Search(bool);
    impl Visit<'_> for Search {
        fn visit_expr_let(&mut self, _: &ExprLet) {
            self.0 = true;
        }

        fn visit_block(&mut self, _: &Block) {}

        fn visit_expr(&mut self, expr: &Expr) {
            if !matches!(expr, Expr::Closure(_)) {
                visit::visit_expr(self, expr);
            }
        }
    }
    let mut search = Search(false);
    search.visit_expr(expr);
    search.0
}

fn main() -> Result<(), Box<dyn Error>> {
    let [list, folder, skipped] =
        env::args().skip(1).collect::<Vec<_>>().try_into().map_err(
            |_| "usage: schemata MUTANTS.json FOLDER SKIPPED; see the head of src/main.rs",
        )?;
    let listed: Vec<Listed> = serde_json::from_str(&fs::read_to_string(list)?)?;
    let skipped = fs::read_to_string(skipped)?;
    let skipped: BTreeSet<u32> =
        skipped.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
    let mut files = BTreeMap::<&str, Mutants<'_>>::new();
    for (number, mutant) in (1..).zip(&listed).filter(|(number, _)| !skipped.contains(number)) {
        let mutants = files.entry(&mutant.file).or_default();
        mutants.entry(mutant.span.start).or_default().push((number, mutant));
    }
    for (file, mutants) in files {
        let path = Path::new(&folder).join(file);
        let mut syntax = syn::parse_file(&fs::read_to_string(&path)?)?;
        let mut rewrite = Rewrite { mutants, written: BTreeSet::new() };
        rewrite.visit_file_mut(&mut syntax);
        fs::write(&path, prettyplease::unparse(&syntax))?;
        for number in rewrite.written {
            println!("{number}");
        }
    }
    Ok(())
}
